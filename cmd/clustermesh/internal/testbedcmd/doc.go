// Package testbedcmd implements demo, testbed and sim, which run or simulate
// clusters on one machine.
package testbedcmd
