package hostgroup

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"causeway/observe/api"
)

// The services are named after their commands.
const agentService, kvstoreService = "agent", "kvstore"

// kvstoreArgs begins the line of kvstoreFile.
const kvstoreArgs = "KVSTORE_ARGS="

func (r *record) services() []string {
	if r.first() {
		return []string{kvstoreService, agentService}
	}
	return []string{agentService}
}

// supervisor keeps a host's services running. Its methods are idempotent.
type supervisor interface {
	start(ctx context.Context, r *record, services ...string) error
	// stop stops all services, and returns when they have exited.
	stop(ctx context.Context) error
	// output returns what the services have logged since start was called.
	output(ctx context.Context) string
}

func findSupervisor() supervisor {
	if _, err := os.Stat("/run/systemd/system"); err == nil { // as in sd_booted(3)
		return new(systemd)
	}
	return new(builtin)
}

// start starts services, and waits until they respond or keep failing.
func start(ctx context.Context, s supervisor, r *record, services ...string) error {
	if err := s.start(ctx, r, services...); err != nil {
		return err
	}
	for _, service := range services {
		var reason string
		var up, repeated bool
		read := time.Now()
		poll(ctx, startTimeout, func(ctx context.Context) bool {
			up = responds(ctx, service)
			if !up && time.Since(read) > time.Second && ctx.Err() == nil {
				reason, repeated = lastFailure(s.output(ctx))
				read = time.Now()
			}
			return up || repeated
		})
		if !up {
			return cmp.Or(ctx.Err(), fmt.Errorf("clustermesh %s did not start: %s", service, reason))
		}
	}
	return nil
}

func responds(ctx context.Context, service string) bool {
	if service == agentService {
		_, err := currentPeers(ctx)
		return err == nil
	}
	admin := api.NewClient(api.DefaultAdminSocket)
	defer admin.Close()
	_, err := admin.Credentials(ctx)
	return err == nil
}

// lastFailure returns the last fatal error in a log, or else its last line.
func lastFailure(log string) (reason string, repeated bool) {
	reason = "it has logged nothing"
	count := 0
	for line := range strings.Lines(log) {
		if text, fatal := strings.CutPrefix(strings.TrimSpace(line), "error: "); fatal {
			reason = text
			count++
		} else if count == 0 {
			reason = text
		}
	}
	return reason, count > 2
}
