// Package apicheck has the test that keeps the exported Go identifiers of the
// last release compatible.
package apicheck
