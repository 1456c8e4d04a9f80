package dnsfeed

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"

	"causeway/internal/companion"
	"causeway/lb/globaldns"
)

// subcommand runs the server.
const subcommand = "dns-server"

// LogFile returns the path of the server's log, given Config.Dir.
func LogFile(dir string) string { return filepath.Join(dir, "dns-server.log") }

// Supervise adopts or starts the server, and feeds it until ctx is done. The
// server keeps running then.
func (f *Feed) Supervise(ctx context.Context) {
	if f.cfg.Listen == "" {
		StopServer(ctx, f.cfg.Dir)
		return
	}
	s := companion.Supervisor{
		Name: "its process", Group: f.cfg.Group, MaxBackoff: 5 * time.Second,
		Log: companion.Log{Path: LogFile(f.cfg.Dir), Largest: 1 << 20},
	}
	s.Run(ctx, companion.Server{
		Socket: globaldns.Socket(f.cfg.Dir), ListensEarly: true, // Its port may be taken.
		Command: []string{f.cfg.Program, subcommand, f.cfg.Dir, f.cfg.Build, f.cfg.Listen},
		Prepare: func(context.Context) { _ = os.MkdirAll(f.cfg.Dir, 0o700) }, // Without it, the start fails.
		Follow: func(ctx context.Context, outdated bool) error {
			if err := f.session(ctx, outdated); !errors.Is(err, errOutdated) {
				return err
			}
			f.cfg.Log.Info("replacing the DNS server", "reason", errOutdated)
			return nil
		},
		Failed: func(err error) {
			f.cfg.Log.Warn("restarting the DNS server", "error", err)
			f.mu.Lock()
			defer f.mu.Unlock()
			f.failure = err
		},
	})
}

// StopServer ends the server, if there is one. It has nothing to save, and may be
// stuck, so it is killed.
func StopServer(ctx context.Context, dir string) {
	p, _ := new(companion.Supervisor).Adopt(globaldns.Socket(dir), companion.Subcommand(subcommand))
	_ = p.Stop(ctx, 0)
}
