//go:build linux && !client && !image

package main

import "causeway/testbed"

// localTestbed finds the agents of test-beds on this machine.
type localTestbed struct{}

func (localTestbed) SocketOf(dir, node string) (string, error) { return testbed.SocketOf(dir, node) }
func (localTestbed) SocketHere() (string, bool)                { return testbed.SocketHere() }

func (localTestbed) Nodes(dir string) (nodes []string) {
	dirs := []string{dir}
	if dir == "" { // the same default as in SocketOf
		dirs = []string{testbed.DefaultDir, testbed.DemoDir}
	}
	for _, dir := range dirs {
		bed, err := testbed.Open(dir)
		if err != nil {
			continue
		}
		s, err := bed.State()
		if err != nil {
			continue
		}
		for _, c := range s.Clusters {
			for _, n := range c.Nodes {
				nodes = append(nodes, c.Name+"/"+n.Name)
			}
		}
		break
	}
	return nodes
}
