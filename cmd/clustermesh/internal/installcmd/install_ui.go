package installcmd

import (
	"net/netip"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/k8s/install"

	"github.com/spf13/pflag"
)

// uiInstallFlags are the flags of install and upgrade for the shared UI.
type uiInstallFlags struct {
	install.UI
	cidrs []string
}

func (u *uiInstallFlags) add(flags *pflag.FlagSet) {
	flags.BoolVar(&u.Enabled, "ui", false, "run the shared web UI in the cluster; --ui=false removes it")
	flags.StringVar(&u.BasePath, "ui-base-path", "", "`PATH` under which browsers see the UI, such as /causeway")
	flags.StringSliceVar(&u.AllowNamespaces, "ui-allow-namespaces", nil, "`NAMESPACES` whose pods may connect to the UI")
	flags.StringSliceVar(&u.cidrs, "ui-allow-cidrs", nil, "`CIDRS` that may connect to the UI")
	flags.BoolVar(&u.AllowGateways, "ui-allow-gateways", false, "let Causeway's gateways connect to the UI")
	flags.StringSliceVar(&u.TrustedProxies, "ui-trusted-proxies", nil,
		"`ADDRESSES` whose identity headers the UI accepts: IPs, CIDRs or DNS names")
	flags.StringVar(&u.UserHeader, "ui-user-header", "", "`HEADER` with a trusted proxy's user (default X-Forwarded-User)")
	flags.StringVar(&u.GroupsHeader, "ui-groups-header", "", "`HEADER` with that user's groups (default: none)")
	flags.StringVar(&u.UserPrefix, "ui-user-prefix", "", "`PREFIX` of that user's name in RBAC")
	flags.StringVar(&u.GroupPrefix, "ui-group-prefix", "", "`PREFIX` of those groups' names in RBAC")
	flags.StringSliceVar(&u.Observers, "ui-observers", nil, "`GROUPS` that may run observe through the UI, without pods/exec")
	flags.Uint16Var(&u.AgentPort, "ui-agent-port", install.DefaultUIAgentPort, "`PORT` on which agents serve the UI")
}

// apply changes the options whose flags were given, and keeps the others.
func (u *uiInstallFlags) apply(flags *pflag.FlagSet, to *install.UI) error {
	if flags.Changed("ui") {
		if to.Enabled = u.Enabled; !u.Enabled {
			*to = install.UI{}
		}
	}
	var cidrs []netip.Prefix
	for _, text := range u.cidrs {
		cidr, err := netip.ParsePrefix(text)
		if err != nil {
			return cli.UsageError("--ui-allow-cidrs %q: want a CIDR such as 192.0.2.0/24", text)
		}
		cidrs = append(cidrs, cidr)
	}
	for name, set := range map[string]func(){
		"ui-base-path":        func() { to.BasePath = u.BasePath },
		"ui-allow-namespaces": func() { to.AllowNamespaces = u.AllowNamespaces },
		"ui-allow-cidrs":      func() { to.AllowCIDRs = cidrs },
		"ui-allow-gateways":   func() { to.AllowGateways = u.AllowGateways },
		"ui-trusted-proxies":  func() { to.TrustedProxies = u.TrustedProxies },
		"ui-user-header":      func() { to.UserHeader = u.UserHeader },
		"ui-groups-header":    func() { to.GroupsHeader = u.GroupsHeader },
		"ui-user-prefix":      func() { to.UserPrefix = u.UserPrefix },
		"ui-group-prefix":     func() { to.GroupPrefix = u.GroupPrefix },
		"ui-observers":        func() { to.Observers = u.Observers },
		"ui-agent-port":       func() { to.AgentPort = u.AgentPort },
	} {
		if flags.Changed(name) {
			set()
		}
	}
	return nil
}
