//go:build !linux || client

package main

import "errors"

// localTestbed finds no test-beds, because they need Linux.
type localTestbed struct{}

func (localTestbed) SocketHere() (string, bool) { return "", false }
func (localTestbed) Nodes(string) []string      { return nil }

func (localTestbed) SocketOf(string, string) (string, error) {
	return "", errors.New("--node without --context selects a test-bed node, which needs Linux: add --context NAME")
}
