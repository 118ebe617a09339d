"""The version of Ottla, in a module that is cheap to import."""

VERSION = "0.6.0"
