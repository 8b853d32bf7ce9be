// Package docs tests the examples in the Markdown documentation. It runs shell examples against
// real servers, compares their output with the output shown on the page, and validates
// configuration examples. HTML comments in a page, such as <!-- not run: reason -->, control how a
// code block is tested. Multi-step procedures have their own tests, which select blocks with <!--
// run in: name -->.
package docs
