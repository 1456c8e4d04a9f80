// Package rules has only tests. They check what applies to the whole module: its
// imports, its dependencies, and the links and commands in its docs.
package rules
