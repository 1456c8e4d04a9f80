package hostgroup

import (
	"bytes"
	"context"
	"embed"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

// The package's units, for a host that has only the binary.
//
//go:generate sh -c "cp ../../deploy/package/files/*.service units"
//go:embed units
var units embed.FS

func unitOf(service string) string { return "causeway-" + service + ".service" }

// systemd is the [supervisor] of most hosts.
type systemd struct{ since time.Time }

func (s *systemd) start(ctx context.Context, r *record, services ...string) error {
	s.since = time.Now()
	var names []string
	for _, service := range services {
		if err := installUnit(ctx, r, unitOf(service)); err != nil {
			return err
		}
		names = append(names, unitOf(service))
	}
	// A boot script that waited for the job might hold up the units' dependencies.
	_, err := systemctl(ctx, append([]string{"enable", "--now", "--no-block"}, names...)...)
	return err
}

func installUnit(ctx context.Context, r *record, unit string) error {
	if exists, err := hasUnit(ctx, unit); exists || err != nil {
		return err
	}
	const packaged = "/usr/bin/clustermesh"
	program, err := os.Executable()
	if err != nil {
		return err
	}
	text, _ := units.ReadFile("units/" + unit) // Each service has one.
	return r.write("/etc/systemd/system/"+unit, strings.Replace(string(text), packaged, strconv.Quote(program), 1), 0o644)
}

func hasUnit(ctx context.Context, unit string) (bool, error) {
	state, err := systemctl(ctx, "show", "--property=LoadState", "--value", unit)
	return err == nil && state != "not-found", err
}

func (s *systemd) stop(ctx context.Context) error {
	for _, unit := range []string{unitOf(agentService), unitOf(kvstoreService)} {
		exists, err := hasUnit(ctx, unit)
		if exists {
			_, err = systemctl(ctx, "disable", "--now", unit)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *systemd) output(ctx context.Context) string {
	out, _ := exec.CommandContext(ctx, "journalctl", "--quiet", "--output=cat",
		"--since="+s.since.UTC().Format("2006-01-02 15:04:05.000000 UTC"),
		"--unit="+unitOf(agentService), "--unit="+unitOf(kvstoreService)).Output()
	return string(out)
}

func systemctl(ctx context.Context, args ...string) (string, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "systemctl", args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("systemctl %s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(stderr.Bytes()))
	}
	return string(bytes.TrimSpace(out)), err
}
