"""Random walks of queues whose tasks have ``in_order=True``, judged by the calls that their functions get."""
