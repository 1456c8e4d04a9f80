//go:build linux && !client && image

package main

import "errors"

// localTestbed finds no test-beds, because the image omits them.
type localTestbed struct{}

func (localTestbed) SocketHere() (string, bool) { return "", false }
func (localTestbed) Nodes(string) []string      { return nil }

func (localTestbed) SocketOf(string, string) (string, error) {
	return "", errors.New("--node without --context selects a test-bed node, " +
		"and the container image has no test-bed: add --context NAME, or omit --node")
}
