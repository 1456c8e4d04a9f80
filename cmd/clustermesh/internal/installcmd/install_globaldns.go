package installcmd

import (
	"slices"
	"strings"

	"causeway/k8s/install"

	"github.com/spf13/pflag"
)

// addGlobalDNS adds the flags of the authoritative DNS servers.
func (i *podInstallFlags) addGlobalDNS(flags *pflag.FlagSet) {
	var given install.GlobalDNS
	set := func(name string, f func(*install.GlobalDNS)) string {
		i.setters["global-dns-"+name] = func(o *install.Options) error { f(&o.GlobalDNS); return nil }
		return "global-dns-" + name
	}
	flags.StringSliceVar(&given.Zones, set("zone", func(g *install.GlobalDNS) {
		// Setters run in the order of their names, so this one is the last.
		if g.Zones = domains(given.Zones...); len(g.Zones) == 0 {
			*g = install.GlobalDNS{}
		}
	}), nil, "serve these DNS `ZONES`, such as global.example.com; empty disables global DNS")
	flags.StringVar(&given.Mode, set("mode", func(g *install.GlobalDNS) {
		if g.Mode = strings.ToLower(given.Mode); g.Mode == install.GlobalDNSNodes {
			// Remove the stored load balancer settings. Those from flags are rejected later.
			if g.Port = 0; !flags.Changed("global-dns-annotation") {
				g.Annotations = nil
			}
		}
	}), install.GlobalDNSLoadBalancer, "how resolvers reach the DNS servers, as `MODE` loadbalancer or nodes")
	flags.Uint16Var(&given.Port, set("port", func(g *install.GlobalDNS) { g.Port = given.Port }), 0,
		"the nodes' `PORT` behind the DNS load balancer (default 7953)")
	flags.StringSliceVar(&given.Addresses, set("address", func(g *install.GlobalDNS) { g.Addresses = given.Addresses }),
		nil, "`IPS` for this cluster's NS record (default: the load balancer's, or three nodes')")
	flags.StringSliceVar(&given.NameServerPeers,
		set("peers", func(g *install.GlobalDNS) { g.NameServerPeers = given.NameServerPeers }),
		nil, "`PEERS` that the NS records may name (default: those without an import scope)")
	flags.StringVar(&given.TTL, set("ttl", func(g *install.GlobalDNS) { g.TTL = given.TTL }), "",
		"TTL of DNS responses, a `DURATION` from 0s to 1h (default 10s)")
	flags.BoolVar(&given.Probe, set("probe", func(g *install.GlobalDNS) { g.Probe = given.Probe }), false,
		"avoid clusters whose public address does not accept connections")
	flags.StringVar(&given.ACMEDomain,
		set("acme-domain", func(g *install.GlobalDNS) { g.ACMEDomain = strings.Join(domains(given.ACMEDomain), "") }),
		"", "make _acme-challenge.NAME a CNAME for NAME in this `DOMAIN`")
	flags.IntVar(&given.RateLimit, set("rate-limit", func(g *install.GlobalDNS) { g.RateLimit = given.RateLimit }), 0,
		"UDP `RESPONSES` per second and node to one network, or -1 for any (default 200)")
	flags.StringSliceVar(&given.Resolvers, set("resolver", func(g *install.GlobalDNS) { g.Resolvers = given.Resolvers }),
		nil, "resolvers for the delegation check, each `IP[:PORT]` (default: the nodes')")
	flags.BoolVar(&given.SkipDelegationCheck,
		set("skip-check", func(g *install.GlobalDNS) { g.SkipDelegationCheck = given.SkipDelegationCheck }),
		false, "do not check the zones' delegation")
	annotations := flags.StringArray("global-dns-annotation", nil,
		"annotation of the DNS Service, as `KEY=VALUE` (repeatable)")
	i.setters["global-dns-annotation"] = func(o *install.Options) (err error) {
		if o.GlobalDNS.Annotations = nil; strings.Join(*annotations, "") != "" {
			o.GlobalDNS.Annotations, err = install.ParsePairs(*annotations)
		}
		return err
	}
}

// domains returns the names in lower case and without a final dot.
func domains(names ...string) (all []string) {
	for _, name := range slices.DeleteFunc(names, func(name string) bool { return name == "" }) {
		all = append(all, strings.ToLower(strings.TrimSuffix(name, ".")))
	}
	return all
}
