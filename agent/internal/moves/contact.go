package moves

import (
	"time"

	"causeway/identity"
	"causeway/internal/version"
)

const (
	// vouchFor is how long the datapath relies on its entries after the last check. A new pod
	// waits for longer for an address that has just been freed; see reuseDelay in package pods.
	vouchFor = time.Second
	// catchUp is the time for the tables and the kernel to get the changes that this node has missed.
	catchUp = 30 * time.Second
)

// contact tracks whether this node hears of every change of its own cluster's pods. Only a pod's
// agent reports those, through etcd and gossip.
type contact struct {
	// silent holds the nodes whose agent is not known to be alive. If this node is cut off, it
	// suspects others before it misses etcd.
	silent map[string]bool
	// mute holds those that confirm no backend, because they run 0.6.0. It also has this node once
	// it is being uninstalled, because the others then remove their programs at any time.
	mute map[string]bool
	// checked is the time of the last check, and broken that of the last one without full contact.
	checked, broken time.Time
	// lapsed is true if a node has been silent at any time since the last check.
	lapsed bool
}

func newContact() *contact {
	return &contact{silent: map[string]bool{}, mute: map[string]bool{}}
}

func (c *contact) onLiveness(l identity.Liveness, gone bool) {
	if gone || l.State == identity.NodeAlive {
		delete(c.silent, l.Node)
		return
	}

	c.silent[l.Node] = true
	c.lapsed = true
}

func (c *contact) onNode(n identity.Node, gone bool) {
	if gone || !(n.Uninstalled || version.IsPrevious(n.Release)) {
		delete(c.mute, n.Name)
		return
	}
	c.mute[n.Name] = true
}

func (c *contact) hasMuteNodes() bool { return len(c.mute) > 0 }

// check reports whether the entries are current. watching is whether etcd's changes arrive now.
func (c *contact) check(now time.Time, watching bool) bool {
	// An agent that has just started, or was suspended, has heard nothing meanwhile.
	paused := now.Sub(c.checked) > vouchFor
	if paused || !watching || c.lapsed || len(c.silent) > 0 {
		c.broken = now
	}

	c.checked = now
	c.lapsed = false
	return now.Sub(c.broken) >= catchUp
}
