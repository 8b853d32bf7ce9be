// Package web tests the web UI end to end, with a real browser and a real server. Tests read, click
// and type as a user would, and call scripts directly only to test pure functions. Any unexpected
// console message or request to another origin fails a test. See web/README.md for how the UI is
// built.
package web
