"""A model of kind ``file`` over the real functions of ``woodpecker.log.rules``."""
