"""The implementation of `./test`. See docs/development/testing.md."""
