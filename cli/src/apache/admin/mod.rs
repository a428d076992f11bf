//! Apache Ozone's text for `ozone admin` and `ozone freon`.
