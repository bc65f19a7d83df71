"""Stories of trees whose only law is the plain call, so that they cannot share a mistake with our rules."""
