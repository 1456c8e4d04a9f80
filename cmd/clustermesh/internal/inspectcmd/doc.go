// Package inspectcmd implements the commands that show and manage the state of
// nodes and clusters, such as status, top, ui, node and encryption.
package inspectcmd
