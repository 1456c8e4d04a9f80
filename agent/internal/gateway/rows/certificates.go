package rows

import (
	"crypto/x509"
	"sync"

	"causeway/identity/pki"
	"causeway/internal/wait"
	"causeway/lb/routing"
)

// Certificates holds the secret rows: key pairs and password hashes. Only the
// proxies' feeds may read them.
type Certificates struct {
	mu      sync.Mutex
	all     map[routing.Key]routing.Change
	watches map[*Watch]struct{}
	// revision counts the changes.
	revision uint64
}

// Watch yields every secret row, and then those that change.
type Watch struct {
	of      *Certificates
	pending map[routing.Key]struct{}
	wake    chan struct{}
}

// apply stores or deletes a row.
func (c *Certificates) apply(row routing.Change) {
	key := row.Key()
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case row.Gone != nil:
		delete(c.all, key)
	case c.all == nil:
		c.all = map[routing.Key]routing.Change{key: row}
	default:
		c.all[key] = row
	}
	c.revision++
	for w := range c.watches {
		w.pending[key] = struct{}{}
		wait.Notify(w.wake)
	}
}

// Row returns a row, if it exists.
func (c *Certificates) Row(key routing.Key) (routing.Change, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	row, ok := c.all[key]
	return row, ok
}

// Revision changes with any row.
func (c *Certificates) Revision() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.revision
}

// Chain returns the certificates of a key pair in PEM, or "" if there is no such row.
func (c *Certificates) Chain(id routing.ID) string {
	row, _ := c.Row(routing.Key{Table: routing.Certificates, ID: id})
	if row.Certificate == nil {
		return ""
	}
	return row.Certificate.Chain
}

// Leaf returns the first certificate of a chain, or nil if there is no valid one.
func (c *Certificates) Leaf(id routing.ID) *x509.Certificate {
	for block := range pki.Blocks([]byte(c.Chain(id))) {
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
	w := &Watch{of: c, pending: map[routing.Key]struct{}{}, wake: make(chan struct{}, 1)}
	for key := range c.all {
		w.pending[key] = struct{}{}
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
	for key := range w.pending {
		if row, ok := w.of.all[key]; ok {
			changes = append(changes, row)
		} else {
			changes = append(changes, routing.Change{Gone: &key})
		}
	}
	if len(changes) > 0 {
		w.pending = map[routing.Key]struct{}{}
	}
	return changes
}

// Close ends the watch.
func (w *Watch) Close() {
	w.of.mu.Lock()
	defer w.of.mu.Unlock()
	delete(w.of.watches, w)
}
