"""Prevents data loss in calls, results, timers and events whose writer and reader run different releases of a class."""
