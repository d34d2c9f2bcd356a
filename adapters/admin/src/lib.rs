//! Health routes, metrics, a JSON API and a web page for procession consumers.
