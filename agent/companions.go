package agent

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"causeway/agent/internal/cgroups"
	"causeway/internal/companion"
	"causeway/internal/problem"
	"causeway/observe/api"
)

// companionCgroupEnv names the default parent of the companions' cgroups. The
// systemd unit sets it, because an upgrade keeps the configuration file.
//
// The agent overwrites memory.max and cpu.weight in those cgroups. A draining proxy shares its
// memory limit with its successor.
const companionCgroupEnv = "CAUSEWAY_COMPANION_CGROUP"

// gatewayCgroupSuffix turns proxy.cgroup into the gateway proxy's cgroup. It is no
// child, because the other proxy runs in proxy.cgroup itself.
const gatewayCgroupSuffix = "-gateway"

func (c *Config) setCompanionDefaults() {
	// Outside c.Cgroup, a proxy's sockets would miss the socket programs.
	if dir := os.Getenv(companionCgroupEnv); dir != "" && c.Cgroup == "" &&
		unix.Access(filepath.Join(filepath.Dir(dir), "cgroup.subtree_control"), unix.W_OK) == nil {
		setDefault(&c.Encryption.Cgroup, filepath.Join(dir, "wireguard"))
		setDefault(&c.Proxy.Cgroup, filepath.Join(dir, "proxy"))
	}
}

func (c CompanionsConfig) check() error {
	if n := c.Memory; n != 0 && (n < 256 || n > 1<<24) {
		return fmt.Errorf("companions.memory %d: want a size in MiB from 256 to %d, or 0 for the default", n, 1<<24)
	}
	if n := c.CPUWeight; n < 0 || n > 10000 {
		return fmt.Errorf("companions.cpuWeight %d: want 1 to 10000, or 0 for the default", n)
	}
	return nil
}

// companionsPart holds the limits of the processes that outlive the agent, and
// reports their restarts. Other parts supervise them.
type companionsPart struct {
	noClose
	cfg Config
	log *slog.Logger

	proxy, gateway, wireGuard, transit, dns, hostDNS *companion.Group
	all                                              []*companion.Group
}

func (p *companionsPart) Start(_ context.Context, r *runner) error {
	c := p.cfg
	memory := cmp.Or(int64(c.Companions.Memory)<<20, companion.DefaultMemory())
	weight := cmp.Or(c.Companions.CPUWeight, companion.DefaultCPUWeight(cgroups.Mount))
	add := func(name, cgroup string) *companion.Group {
		g := &companion.Group{Name: name, Cgroup: cgroups.InV2(cgroups.Mount, cgroup), Memory: memory, CPUWeight: weight}
		g.Prepare()
		p.all = append(p.all, g)
		return g
	}
	var gatewayCgroup string
	if c.Proxy.Cgroup != "" {
		gatewayCgroup = filepath.Clean(c.Proxy.Cgroup) + gatewayCgroupSuffix
	}
	p.proxy, p.gateway = add("proxy", c.Proxy.Cgroup), add("gateway", gatewayCgroup)
	p.wireGuard = add("wireguard", c.Encryption.Cgroup)
	p.transit, p.dns = add("transit", c.Transit.Cgroup), add("dns", c.GlobalDNS.Cgroup)
	if c.HostDNS.Enabled {
		var cgroup string
		if c.Encryption.Cgroup != "" {
			cgroup = filepath.Join(filepath.Dir(c.Encryption.Cgroup), hostDNSName)
		}
		p.hostDNS = add(hostDNSName, cgroup)
	}
	if noMemory, noCPU := p.without("memory"), p.without("cpu"); noMemory+noCPU != "" {
		p.log.Info("the kernel does not enforce the limits of companions that lack a cgroup v2 controller",
			"withoutMemory", noMemory, "withoutCPU", noCPU)
	}
	r.api.AddToStatus(func(s *api.Status) { s.Companions = p.status() })
	r.problems.Register(p.problems)
	return nil
}

// without lists the companions that lack a controller.
func (p *companionsPart) without(controller string) string {
	var names []string
	for _, c := range p.status() {
		if slices.Contains(c.MissingControllers, controller) {
			names = append(names, c.Name)
		}
	}
	return strings.Join(names, ", ")
}

func (p *companionsPart) status() (all []api.Companion) {
	for _, g := range p.all {
		s := g.Status(time.Now())
		all = append(all, api.Companion{
			Name: g.Name, Restarts: s.Restarts, LastFailure: s.LastFailure,
			Memory: s.Memory, MemoryLimit: s.MemoryLimit, CPUWeight: s.CPUWeight, MissingControllers: s.Missing,
		})
	}
	return all
}

func (p *companionsPart) problems() (problems problem.List) {
	for _, g := range p.all {
		switch s := g.Status(time.Now()); {
		case s.OOMKilled:
			problems = append(problems, problem.New(problem.Companion,
				"the %s process was recently restarted after an OOM kill in %s, which interrupted its "+
					"traffic", g.Name, g.Cgroup).
				Fix("raise companions.memory from %d MiB, unless the node itself ran out", g.Memory>>20).
				About(problem.Object, g.Name))
		case s.Flapping:
			problems = append(problems, problem.New(problem.Companion,
				"the %s process keeps failing, and each of its %d restarts interrupted its traffic; see its "+
					"log in %s; the last failure: %s", g.Name, s.Restarts, p.cfg.StateDir, s.LastFailure).
				About(problem.Object, g.Name))
		}
	}
	unenforced := func(setting string, value int, controller string) {
		if value == 0 { // Nobody has asked for it, and traffic works without.
			return
		}
		if names := p.without(controller); names != "" {
			problems = append(problems, problem.New(problem.Companion,
				"the kernel does not enforce companions.%s for %s", setting, names).
				Fix("set proxy.cgroup and encryption.cgroup to cgroup v2 directories that have the %s "+
					"controller, or remove the setting", controller).
				About(problem.Object, "companions."+setting))
		}
	}
	unenforced("memory", p.cfg.Companions.Memory, "memory")
	unenforced("cpuWeight", p.cfg.Companions.CPUWeight, "cpu")
	return problems
}
