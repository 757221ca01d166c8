"""The rules under which the SQL of earlier releases replays. Results must stay the same, so never fix a rule here."""
