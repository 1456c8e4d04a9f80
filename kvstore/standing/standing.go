// Package standing names the states of a node's copy of something in etcd. The durable
// sets and the journaled watches share them:
//
//	From               Event                                        To
//	Unknown            the previous agent's copy is loaded          Restored
//	any                etcd is read, and has all that it should     Current
//	any                etcd is read, and lacks something            Lost
//
// Losing the connection is no event: a copy keeps its state, and is used as before.
package standing

// State is how a copy relates to etcd.
type State uint8

const (
	// Unknown means that there is no copy. Whatever the copy would protect must wait.
	Unknown State = iota
	// Restored means that the copy is from the disk, and may be outdated.
	Restored
	// Lost means that the copy has more than etcd. Nothing that etcd lacks may be pruned.
	Lost
	// Current means that etcd had exactly the copy when it was last read.
	Current
)

// Listed returns the state after reading etcd.
func Listed(complete bool) State {
	if complete {
		return Current
	}
	return Lost
}

// Loaded returns the state after loading the previous agent's copy.
func (s State) Loaded() State { return max(s, Restored) }

// Usable reports whether there is a copy.
func (s State) Usable() bool { return s != Unknown }

// IsListed reports whether this agent has read etcd.
func (s State) IsListed() bool { return s >= Lost }

func (s State) String() string { return [...]string{"unknown", "restored", "lost", "current"}[s] }
