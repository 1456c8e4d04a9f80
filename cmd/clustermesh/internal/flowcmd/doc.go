// Package flowcmd implements the commands for flow records and network policy.
package flowcmd
