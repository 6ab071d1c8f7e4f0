"""Tables, plots and HTML pages about runs, which the commands write."""
