"""The child process in which test brokers run, out of reach of what a test patches.

``link.py`` starts and calls it from the test's process. ``main.py`` answers those calls with the
brokers of ``broker.py``, whose options ``options.py`` validates. None of this is public.
"""
