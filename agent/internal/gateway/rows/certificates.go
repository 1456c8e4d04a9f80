package rows

import (
	"crypto/x509"
	"encoding/pem"
	"sync"

	"causeway/internal/routing"
)

// Certificates holds the gateways' key pairs. Only the gateway proxy's feed may
// read the keys.
type Certificates struct {
	mu      sync.Mutex
	all     map[routing.ID]*routing.Certificate
	watches map[*Watch]struct{}
}

// Watch yields every certificate, and then those that change.
type Watch struct {
	of      *Certificates
	pending map[routing.ID]struct{}
	wake    chan struct{}
}

// set stores a certificate, or deletes it if it is nil.
func (c *Certificates) set(id routing.ID, certificate *routing.Certificate) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case certificate == nil:
		delete(c.all, id)
	case c.all == nil:
		c.all = map[routing.ID]*routing.Certificate{id: certificate}
	default:
		c.all[id] = certificate
	}
	for w := range c.watches {
		w.pending[id] = struct{}{}
		select {
		case w.wake <- struct{}{}:
		default:
		}
	}
}

// Leaf returns the first certificate of a chain, or nil if there is no valid one.
func (c *Certificates) Leaf(id routing.ID) *x509.Certificate {
	c.mu.Lock()
	pair := c.all[id]
	c.mu.Unlock()
	if pair == nil {
		return nil
	}
	for block, rest := pem.Decode([]byte(pair.Chain)); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			leaf, _ := x509.ParseCertificate(block.Bytes) // nil on an error
			return leaf
		}
	}
	return nil
}

// Watch starts a watch, which the caller must close.
func (c *Certificates) Watch() *Watch {
	c.mu.Lock()
	defer c.mu.Unlock()
	w := &Watch{of: c, pending: map[routing.ID]struct{}{}, wake: make(chan struct{}, 1)}
	for id := range c.all {
		w.pending[id] = struct{}{}
	}
	if c.watches == nil {
		c.watches = map[*Watch]struct{}{}
	}
	c.watches[w] = struct{}{}
	return w
}

// Changed is signaled when Next may return changes.
func (w *Watch) Changed() <-chan struct{} { return w.wake }

// Next returns the changes since its last call, in any order.
func (w *Watch) Next() (changes []routing.Change) {
	w.of.mu.Lock()
	defer w.of.mu.Unlock()
	for id := range w.pending {
		if c := w.of.all[id]; c != nil {
			changes = append(changes, routing.Change{Certificate: c})
		} else {
			changes = append(changes, routing.Change{Gone: &routing.Key{Table: routing.Certificates, ID: id}})
		}
	}
	if len(changes) > 0 {
		w.pending = map[routing.ID]struct{}{}
	}
	return changes
}

// Close ends the watch.
func (w *Watch) Close() {
	w.of.mu.Lock()
	defer w.of.mu.Unlock()
	delete(w.of.watches, w)
}
