"""What components report: conditions, skipped checks, rejections, metrics and log lines."""
