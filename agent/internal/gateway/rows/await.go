package rows

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"causeway/agent/statefile"
	"causeway/internal/wait"
)

const (
	// A node that has saved rows waits listPatience for etcd's, or failingPatience
	// while etcd reports errors.
	listPatience, failingPatience = 5 * time.Second, 500 * time.Millisecond
	awaitPoll                     = 5 * time.Millisecond
)

// unknownFile exists from a node's first start, or the loss of its saved rows, until it
// has read the rows. A missing Config.File cannot tell, because a node without rows saves none.
func (r *Rows) unknownFile() string { return r.cfg.File + ".unknown" }

// MarkUnknown records that Config.File may lack access controls. Call it before Await.
func (r *Rows) MarkUnknown() error { return statefile.Write(r.unknownFile(), nil) }

// Await returns once the tables have the access controls of Services: etcd's or,
// if it does not respond, those that this node has saved. It returns false if ctx
// ends first.
func (r *Rows) Await(ctx context.Context) bool {
	_, err := os.Stat(r.unknownFile())
	// On a read-only disk, the saved rows may lack newer access controls.
	unknown := err == nil || statefile.ReadOnly(filepath.Dir(r.cfg.File))
	r.blocking.Store(unknown)
	defer r.blocking.Store(false)
	for began := time.Now(); !r.Usable(); {
		waited := time.Since(began)
		if !unknown && (waited >= listPatience || (waited >= failingPatience && r.cfg.Store.Status().LastError != "")) {
			return true
		}
		wait.Sleep(ctx, max(awaitPoll, min(waited/20, time.Second/10)))
		if ctx.Err() != nil {
			return false
		}
	}
	if unknown {
		if err := statefile.Remove(r.unknownFile()); err != nil {
			r.cfg.Log.Warn("failed to remove a file; the agent's next start will need etcd", "error", err)
		}
	}
	return true
}
