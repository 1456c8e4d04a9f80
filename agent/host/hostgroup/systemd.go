package hostgroup

import (
	"context"
	"embed"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"
)

// The package's units, for a host that has only the binary.
//
//go:generate sh -c "cp ../../../deploy/package/files/*.service units"
//go:embed units
var units embed.FS

// drainUnit is started by the agent's, and drains the host when it shuts down.
const drainUnit = "causeway-drain.service"

func unitOf(service string) string { return "causeway-" + service + ".service" }

// systemd is the [supervisor] of most hosts.
type systemd struct{ since time.Time }

func (s *systemd) start(ctx context.Context, r *record, services ...string) error {
	s.since = time.Now()
	if err := installUnit(ctx, r, drainUnit); err != nil {
		return err
	}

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

// installUnit writes a unit that no package has, or updates the one that an earlier join wrote.
func installUnit(ctx context.Context, r *record, unit string) error {
	path := "/etc/systemd/system/" + unit
	_, ours := r.Files[path]
	if exists, err := hasUnit(ctx, unit); (exists && !ours) || err != nil {
		return err
	}

	const packaged = "/usr/bin/clustermesh"
	program, err := os.Executable()
	if err != nil {
		return err
	}
	template, _ := units.ReadFile("units/" + unit) // Each service has one.
	text := strings.Replace(string(template), packaged, strconv.Quote(program), 1)

	if old, _ := os.ReadFile(path); string(old) == text {
		return nil
	}
	return r.write(path, text, 0o644)
}

func hasUnit(ctx context.Context, unit string) (bool, error) {
	state, err := systemctl(ctx, "show", "--property=LoadState", "--value", unit)
	return err == nil && state != "not-found", err
}

func (s *systemd) stop(ctx context.Context) error {
	for _, unit := range []string{drainUnit, unitOf(agentService), unitOf(kvstoreService)} {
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
	return runTool(ctx, append([]string{"systemctl"}, args...)...)
}
