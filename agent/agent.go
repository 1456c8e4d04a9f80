// Package agent implements the node agent as parts, one per feature.
// wiring.go starts them in order, and parts.go runs their tasks. A part is in the
// file of its feature, and connects a package to the configuration, the tables and
// what earlier parts have built. Logic that needs no other part belongs in a
// package under internal.
//
// Besides the parts, the package defines and checks the configuration (config.go,
// load.go, check.go), and removes a stopped agent from its node (leave.go,
// depart.go, purge.go).
//
// Sources write tables:
//   - the local API (through pods and services), or Kubernetes instead
//   - the followers of the local etcd and of each peer's
//   - gossip: liveness, and updates for the followers
//   - node: the entries that this node owns
//   - services: the frontends and targets that this node translates
//
// Reconcilers read tables, and each updates one target: BPF maps, routes or
// etcd.
package agent

import (
	"context"
	"errors"
	"io"
	"log/slog"

	"causeway/agent/internal/logtail"
	"causeway/agent/internal/wallclock"
	"causeway/clustermesh/ca/nodecreds"
	"causeway/clustermesh/table"
	"causeway/tunnel/underlay"
	"causeway/tunnel/upkeep"
)

// ClockOffsetEnv names an environment variable that offsets the agent's clock by
// a Go duration, such as 5m or -1h. The test-bed uses it to simulate clock skew,
// because Linux has no per-namespace wall clock. Do not set it on a real node.
const ClockOffsetEnv = wallclock.OffsetEnv

// Run runs the agent until ctx is done. The datapath stays in the kernel and
// keeps forwarding after Run returns.
func Run(ctx context.Context, cfg Config, log *slog.Logger) error {
	for {
		err := runOnce(ctx, cfg, log)
		if !errors.Is(err, upkeep.ErrMoved) && !errors.Is(err, nodecreds.ErrChanged) {
			return err
		}
		log.Warn("restarting the agent; pod traffic is not affected", "reason", err)
		if err := underlay.AwaitAddress(ctx, cfg.Node.Address); err != nil {
			return err
		}
	}
}

// runOnce runs the agent until ctx is done or a restart is needed, as when the
// underlay changes. Nothing in memory is carried over to the next run.
func runOnce(ctx context.Context, cfg Config, log *slog.Logger) error {
	cfg.setDefaults()
	if err := cfg.check(); err != nil {
		return err
	}
	clock, err := wallclock.New()
	if err != nil {
		return err
	}
	tables, err := table.NewTables()
	if err != nil {
		return err
	}
	return runParts(ctx, func(r *runner) { wire(r, cfg, log, clock, tables) })
}

// NewLogHandler returns a text handler that also retains the tail of the log for
// "clustermesh bundle".
func NewLogHandler(w io.Writer, level slog.Level) slog.Handler {
	return logtail.NewHandler(w, level)
}
