"""The release version. This is its only definition: the build reads it, and CHANGELOG.md begins with it."""

__version__ = "0.7.0"
