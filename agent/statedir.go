package agent

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"syscall"
	"time"

	"causeway/agent/internal/statefile"
	"causeway/internal/problem"
	"causeway/internal/wait"
)

// stateDirInterval is how often the state directory is tested, and stateDirRetry
// how often while it is unwritable.
const stateDirInterval, stateDirRetry = 10 * time.Second, time.Second

// stateDirPart reports an unwritable state directory, and saves the pending
// changes when it has recovered. It closes after the parts that write to it.
type stateDirPart struct {
	cfg Config
	log *slog.Logger
}

func (p *stateDirPart) Start(_ context.Context, r *runner) error {
	r.problems.Register(p.problems)
	r.Go(p.run)
	return nil
}

func (p *stateDirPart) Close() error {
	statefile.Retry(p.cfg.StateDir)
	statefile.Forget(p.cfg.StateDir)
	return nil
}

func (p *stateDirPart) run(ctx context.Context) error {
	var tested time.Time
	for failing := false; ctx.Err() == nil; wait.Sleep(ctx, stateDirRetry) {
		if statefile.Failure(p.cfg.StateDir) == nil && time.Since(tested) < stateDirInterval {
			continue
		}
		statefile.Retry(p.cfg.StateDir)
		err := statefile.Failure(p.cfg.StateDir)
		if err != nil && !failing {
			p.log.Error("cannot write to the state directory; will retry", "error", err)
		} else if err == nil && failing {
			p.log.Info("the state directory is writable again")
		}
		tested = time.Now()
		failing = err != nil
	}
	return nil
}

func (p *stateDirPart) problems() problem.List {
	err := statefile.Failure(p.cfg.StateDir)
	if err == nil {
		return nil
	}
	if errno := syscall.Errno(0); statefile.Unwritable(err) && errors.As(err, &errno) {
		err = errno // without the name of a temporary file
	}
	return problem.List{problem.New(problem.StateDir,
		"cannot write to the state directory %s (%v), so new pods, peers, keys and transit changes "+
			"may fail on this node", p.cfg.StateDir, err).
		Fix("free disk space, or make it writable")}
}

// awaitListener retries opening a socket in the state directory, and reports the
// failure with its effect while affected returns true. It returns nil if ctx ends.
func awaitListener(
	ctx context.Context, r *runner, id, effect string, affected func() bool, listen func() (net.Listener, error),
) net.Listener {
	var failure problem.Failure
	defer failure.Set(nil)
	r.problems.Register(func() problem.List {
		if failure.Err() == nil || !affected() {
			return nil
		}
		return failure.Report(func(err error) problem.Problem { return problem.New(id, "%s: %v", effect, err) })
	})
	for ; ctx.Err() == nil; wait.Sleep(ctx, stateDirRetry) {
		listener, err := listen()
		if err == nil {
			return listener
		}
		failure.Set(err)
	}
	return nil
}
