package hostgroup

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"causeway/agent"
	"causeway/agent/internal/server"
	"causeway/internal/wait"
	"causeway/observe/api"
)

// AwaitAgent runs before an agent. If file is a joined host's configuration, it reports that,
// and holds the agent back for as long as the machine is a copy. The local API then says so.
func AwaitAgent(ctx context.Context, file string, log *slog.Logger) (joined bool, err error) {
	if filepath.Clean(file) != configFile {
		return false, nil
	}
	r, err := loadRecord()
	if r == nil {
		return false, err
	}
	copied := r.checkOriginal(ctx)
	if copied == nil {
		return true, ctx.Err()
	}
	log.Error("not starting the agent", "reason", copied)

	// The copied resolv.conf names a DNS server that will not run.
	if err := agent.LeaveNode(); err != nil {
		log.Warn("failed to restore this machine's network", "error", err)
	}

	listener, err := server.Listen(api.DefaultSocket)
	if err != nil {
		return true, errors.Join(copied, err)
	}
	explain := &http.Server{ReadHeaderTimeout: dialTimeout, Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		api.Answer(w, nil, api.Conflict("%w", copied))
	})}
	go explain.Serve(listener)
	defer explain.Close()
	return true, r.awaitOriginal(ctx)
}

// AwaitStore is [AwaitAgent] for "clustermesh kvstore", which tells peers of a new address.
func AwaitStore(ctx context.Context, pkiDir string) error {
	if pkiDir != PKIDir {
		return nil
	}
	r, err := loadRecord()
	if r == nil {
		return err
	}
	return r.awaitOriginal(ctx)
}

func (r *record) awaitOriginal(ctx context.Context) error {
	for r.checkOriginal(ctx) != nil && wait.Sleep(ctx, time.Second) {
	}
	return ctx.Err()
}

// Replace lets a copy take the place of its original, and starts it.
func Replace(ctx context.Context, print Printer) error {
	return resume(ctx, print, func(r *record, services supervisor) error {
		if r.checkOriginal(ctx) == nil {
			return nil
		}
		if original := loadMachine().Endpoint; r.runsAt(ctx, original) {
			return fmt.Errorf("the original %s is running at %s: power it off first", r.Node, original.Addr())
		}
		if err := services.stop(ctx); err != nil {
			return err
		}

		if r.first() {
			print.Warning("the original has the group's CA too, so never start it again")
		} else if err := r.shedIdentity(ctx); err != nil {
			return err
		}
		return thisMachine().save()
	})
}

// shedIdentity gives a member new keys, so that the mesh ignores the original if it returns.
func (r *record) shedIdentity(ctx context.Context) (err error) {
	if err := forget(ctx, r, false); err != nil {
		return fmt.Errorf("the group's first host must remove the original: %w", err)
	}
	for _, name := range []string{"instance", "wireguard", "last-known", filepath.Base(signingKeyFile)} {
		err = errors.Join(err, os.RemoveAll(filepath.Join(stateDir, name)))
	}
	return err
}
