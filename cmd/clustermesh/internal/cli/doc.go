// Package cli holds the code that all commands share: their environment, agent
// and context selection, common flags and exit codes.
package cli
