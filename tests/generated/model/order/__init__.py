"""Random walks of queues whose tasks have ``in_order="skip_failed"``, judged by the calls that their functions get."""
