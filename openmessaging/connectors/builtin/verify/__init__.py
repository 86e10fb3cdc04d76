"""`oms connect verify`. It shares no conversion with the connectors, so that it sees what one of them has changed."""
