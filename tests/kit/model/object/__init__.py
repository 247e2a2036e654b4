"""A model of kind ``object`` over the real functions of ``woodpecker.log.rules``."""
