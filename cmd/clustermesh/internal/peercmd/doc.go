// Package peercmd implements the commands that connect clusters and manage peers,
// tokens, hubs and certificates.
package peercmd
