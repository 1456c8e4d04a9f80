package installcmd

import (
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/k8s/install"

	"github.com/spf13/pflag"
)

// limitFlags are the flags of install and upgrade for install.Limits.
var limitFlags = []struct {
	name, usage  string
	agentDefault int
	field        func(*install.Limits) *int
}{
	{"max-addresses", "`NUMBER` of pod and node IPs in the mesh that fit in a node's BPF maps", 1 << 19, func(l *install.Limits) *int { return &l.Addresses }},
	{"max-backends", "`NUMBER` of backends that fit, counted once for each Service port", 1 << 18, func(l *install.Limits) *int { return &l.Backends }},
	{"max-companion-memory", "memory limit in `MIB` of each proxy and tunnel process; 0 is a quarter of the node's memory", 0, func(l *install.Limits) *int { return &l.CompanionMemory }},
	{"max-connections", "`NUMBER` of connections in each of a node's connection tables; 0 sizes them by its memory and CPUs", 0, func(l *install.Limits) *int { return &l.Connections }},
	{"max-frontends", "`NUMBER` of Service addresses and ports that fit", 1 << 16, func(l *install.Limits) *int { return &l.Frontends }},
	{"max-peer-entries", "`NUMBER` of etcd entries to import from each peer", 250_000, func(l *install.Limits) *int { return &l.PeerEntries }},
}

func addLimitFlags(flags *pflag.FlagSet) {
	for _, f := range limitFlags {
		flags.Int(f.name, f.agentDefault, f.usage)
	}
}

// applyLimitFlags changes the limits whose flags were given. A default is stored
// as no setting, which older releases can read.
func applyLimitFlags(flags *pflag.FlagSet, limits *install.Limits) error {
	for _, f := range limitFlags {
		if !flags.Changed(f.name) {
			continue
		}
		n, err := flags.GetInt(f.name)
		if err != nil {
			return err
		}
		if n == 0 && f.agentDefault != 0 {
			return cli.UsageError("--%s 0: want a positive number", f.name)
		}
		*f.field(limits) = unlessDefault(n, n == f.agentDefault)
	}
	return nil
}
