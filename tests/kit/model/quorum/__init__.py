"""A model of kind ``quorum`` over the real functions of ``woodpecker.log.rules``."""
