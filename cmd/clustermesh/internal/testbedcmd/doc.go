// Package testbedcmd implements demo and testbed, which run clusters on one machine.
package testbedcmd
