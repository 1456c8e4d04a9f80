package main

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/pflag"

	"causeway/k8s/install"
)

// podInstallFlags are the flags of install and upgrade for ports, scheduling,
// resources and monitoring. Each replaces its option, and an empty one resets it.
type podInstallFlags struct {
	// setters change the options, by flag name.
	setters map[string]func(*install.Options) error
}

func (i *podInstallFlags) add(flags *pflag.FlagSet) {
	i.setters = map[string]func(*install.Options) error{}
	list := func(name, usage string, set func(*install.Options, []string) error) {
		items := flags.StringSlice(name, nil, usage)
		i.setters[name] = func(o *install.Options) error { return set(o, *items) }
	}
	for n, p := range new(install.Ports).Options() {
		port := flags.Uint16(p.Flag, p.Default, "`PORT` for "+p.Purpose)
		i.setters[p.Flag] = func(o *install.Options) error {
			*o.Ports.Options()[n].Port = unlessDefault(*port, *port == p.Default)
			return nil
		}
	}
	list("wireguard-ports", "two UDP `PORTS` for WireGuard (default: 51871,51872)", func(o *install.Options, items []string) error {
		o.Ports.WireGuard = nil
		for _, item := range items {
			port, err := strconv.ParseUint(item, 10, 16)
			if err != nil {
				return err
			}
			o.Ports.WireGuard = append(o.Ports.WireGuard, uint16(port))
		}
		return nil
	})
	list("image-pull-secrets", "`SECRETS` in Causeway's namespace for pulling the image", func(o *install.Options, items []string) error {
		o.ImagePullSecrets = items
		return nil
	})
	for name := range new(install.Options).Workloads() {
		list(name+"-resources", "`RESOURCES` of "+name+" pods, such as requests.cpu=100m,limits.memory=1Gi", func(o *install.Options, items []string) error {
			return o.Workloads()[name].SetResources(items)
		})
		list(name+"-tolerations", "`TAINTS` that "+name+" pods tolerate, each KEY[=VALUE][:EFFECT], or * for all", func(o *install.Options, items []string) error {
			o.Workloads()[name].SetTolerations(items)
			return nil
		})
		list(name+"-node-selector", "`LABELS` of the nodes for "+name+" pods, each KEY=VALUE", func(o *install.Options, items []string) (err error) {
			o.Workloads()[name].NodeSelector, err = install.ParsePairs(items)
			return err
		})
	}
	i.addTransit(flags)
	podMonitor := flags.Bool("pod-monitor", false, "create a PodMonitor for the Prometheus Operator")
	i.setters["pod-monitor"] = func(o *install.Options) error { o.Metrics.PodMonitor = *podMonitor; return nil }
	rules := flags.Bool("prometheus-rules", false, "create a PrometheusRule with Causeway's alerts")
	i.setters["prometheus-rules"] = func(o *install.Options) error { o.Metrics.Rules = *rules; return nil }
	list("monitoring-labels", "`LABELS` of the PodMonitor and PrometheusRule, each KEY=VALUE", func(o *install.Options, items []string) (err error) {
		o.Metrics.Labels, err = install.ParsePairs(items)
		return err
	})
}

// apply changes the options whose flags were given, and keeps the others.
func (i *podInstallFlags) apply(flags *pflag.FlagSet, o *install.Options) error {
	for _, name := range slices.Sorted(maps.Keys(i.setters)) {
		if !flags.Changed(name) {
			continue
		}
		if err := i.setters[name](o); err != nil {
			return usageError("--%s %s: %v", name, strings.Trim(flags.Lookup(name).Value.String(), "[]"), err)
		}
	}
	return nil
}

// runFlags are the flags of upgrade that change no option.
var runFlags = []string{"kubeconfig", "context", "namespace", "output", "force-conflicts", "dry-run", "check", "wait", "timeout"}

// reconfigures reports whether an upgrade has flags that change the installation.
func reconfigures(flags *pflag.FlagSet) (changes bool) {
	flags.VisitAll(func(f *pflag.Flag) { changes = changes || f.Changed && !slices.Contains(runFlags, f.Name) })
	return changes
}
