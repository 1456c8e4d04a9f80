package rows

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"causeway/agent/internal/statefile"
	"causeway/internal/wait"
)

const (
	// A node that has saved rows waits listTimeout for etcd's, or failingTimeout
	// while etcd reports errors.
	listTimeout, failingTimeout = 5 * time.Second, 500 * time.Millisecond
	awaitPoll                   = 5 * time.Millisecond
)

// unknownFile exists while Config.File may lack access controls. It is empty, so that it
// fits on a full disk.
func (r *Rows) unknownFile() string { return r.cfg.File + ".unknown" }

func (r *Rows) markUnknown() error { return statefile.Write(r.unknownFile(), nil) }

// trustworthy reports whether the tables have access controls from etcd or from the journal.
func (r *Rows) trustworthy() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.hadAll || r.restoredAll || (r.state.Usable() && !r.distrust)
}

// Await returns once the tables have the access controls of Services: etcd's or,
// if it does not respond, those that this node has saved. It returns false if ctx
// ends first.
func (r *Rows) Await(ctx context.Context) bool {
	_, err := os.Stat(r.unknownFile())
	// On a read-only disk, the saved rows may lack newer access controls.
	unknown := err == nil || !r.loaded || statefile.ReadOnly(filepath.Dir(r.cfg.File))
	r.blocking.Store(unknown)
	defer r.blocking.Store(false)
	for began := time.Now(); !r.trustworthy(); {
		waited := time.Since(began)
		if !unknown && (waited >= listTimeout || (waited >= failingTimeout && r.cfg.Store.Status().LastError != "")) {
			return true
		}
		wait.Sleep(ctx, max(awaitPoll, min(waited/20, time.Second/10)))
		if ctx.Err() != nil {
			return false
		}
	}
	return true
}
