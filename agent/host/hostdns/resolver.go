package hostdns

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"causeway/internal/companion"
	"causeway/internal/wait"
	"causeway/lb"
	"causeway/tunnel/host"
)

const (
	// checkInterval is the time between two lookups of probeName. A change of
	// resolv.conf or the interface is repaired within a second.
	checkInterval  = 5 * time.Second
	commandTimeout = 10 * time.Second
	resolvedSocket = "/run/systemd/resolve/io.systemd.Resolve"
)

// keepResolver keeps the host's resolver pointed at the server until ctx is done.
func (m *Manager) keepResolver(ctx context.Context) {
	var checked time.Time
	var lastConf []byte
	configured := false
	for pause := time.Duration(0); wait.Sleep(ctx, pause); {
		pause = updateInterval
		if !m.serving() {
			continue
		}
		pause = time.Second
		changed, err := host.EnsureDNSDevice(m.linkAddresses())
		conf, _ := os.ReadFile(resolvConf)
		if changed || !bytes.Equal(conf, lastConf) {
			configured = false
			lastConf = conf
		} else if time.Since(checked) < checkInterval {
			continue
		}
		if err == nil && (!configured || (!m.cfg.Manual && probe(ctx) != nil)) {
			err = m.configure(ctx, string(conf))
		}
		configured = err == nil
		checked = time.Now()
		m.set(&m.resolverErr, err)
	}
}

// configure sets up the resolver, and checks the result. conf is resolv.conf.
func (m *Manager) configure(ctx context.Context, conf string) error {
	switch here := inHostNetwork(); {
	case m.cfg.Manual && here: // The setting may have changed.
		return cmp.Or(editResolvConf(resolvConf, false), resolvectl(ctx, "revert"))
	case m.cfg.Manual:
		return nil
	case !here:
		return errors.New("the agent is not in the host's network namespace: configure the resolver yourself, " +
			"and set hostDNS.manual")
	}
	// Programs may ask systemd-resolved through NSS, whatever resolv.conf says. The
	// server comes last, so that it never gets other names. The host's DNSSEC and
	// DNS over TLS would reject it.
	err := resolvectl(ctx, "domain ~svc."+m.cfg.Domain+" ~"+lb.ClustersetDomain, "default-route no",
		"llmnr no", "mdns no", "dnssec no", "dnsovertls no", "dns "+link4.String())
	stub := upstreams(resolvConf)[0].Addr() == resolvedStub
	if err := editResolvConf(resolvConf, !stub); err != nil {
		return fmt.Errorf("%w: make %s the first name server yourself, and set hostDNS.manual", err, loopback)
	}
	switch {
	case err != nil:
		return err
	case stub && !resolvedRuns():
		return errors.New(resolvConf + " names systemd-resolved, which is not running: start it")
	case slices.Contains(values(conf, "options"), "rotate") && len(values(conf, "nameserver")) > 1:
		return errors.New("the option rotate in " + resolvConf + " sends some lookups to other name servers: remove it")
	}
	return probe(ctx)
}

// inHostNetwork reports whether the resolver that this process would configure
// can reach its addresses.
func inHostNetwork() bool {
	own, _ := os.Readlink("/proc/thread-self/ns/net")
	host, err := os.Readlink("/proc/1/ns/net")
	return err == nil && own == host
}

func resolvedRuns() bool {
	pid, _ := companion.Serving(resolvedSocket)
	return pid != 0
}

// resolvectl runs commands for the interface, if systemd-resolved is running. That
// keeps such settings through its own restart, but not through a reboot.
func resolvectl(ctx context.Context, commands ...string) error {
	if !resolvedRuns() { // D-Bus would start it.
		return nil
	}
	for _, command := range commands {
		if _, err := run(ctx, "resolvectl", slices.Insert(strings.Fields(command), 1, host.DNSDevice)...); err != nil {
			return fmt.Errorf("configure systemd-resolved: %w", err)
		}
	}
	return nil
}

// probe resolves a name as the host's programs do. Go's resolver would skip NSS
// modules, such as mDNS, that claim .local.
func probe(ctx context.Context) error {
	name := strings.TrimSuffix(probeName, ".")
	out, err := run(ctx, "getent", "ahostsv4", name)
	if errors.Is(err, exec.ErrNotFound) || strings.Contains(out, loopback.String()) {
		return nil
	}
	return fmt.Errorf("\"getent ahostsv4 %s\" does not return %s: check the hosts line of /etc/nsswitch.conf, "+
		"and that the firewall allows port 53 on the loopback interface", name, loopback)
}

func run(ctx context.Context, program string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, program, args...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w: %.300s", program, strings.Join(args, " "), err, bytes.TrimSpace(out))
	}
	return string(out), nil
}
