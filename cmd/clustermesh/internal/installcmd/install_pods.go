package installcmd

import (
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/k8s/install"

	"github.com/spf13/pflag"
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
		list(name+"-pod-labels", "`LABELS` to add to "+name+" pods, each KEY=VALUE", func(o *install.Options, items []string) (err error) {
			o.Workloads()[name].PodLabels, err = install.ParsePairs(items)
			return err
		})
		// Not a list, since annotations may contain commas.
		annotations := flags.StringArray(name+"-pod-annotations", nil, "annotation to add to "+name+" pods, as `KEY=VALUE` (repeatable)")
		i.setters[name+"-pod-annotations"] = func(o *install.Options) (err error) {
			items := slices.DeleteFunc(slices.Clone(*annotations), func(item string) bool { return item == "" })
			o.Workloads()[name].PodAnnotations, err = install.ParsePairs(items)
			return err
		}
		class := flags.String(name+"-priority-class", "", "PriorityClass `NAME` of "+name+" pods (default: one of the system's)")
		i.setters[name+"-priority-class"] = func(o *install.Options) error {
			o.Workloads()[name].PriorityClassName = *class
			return nil
		}
	}
	replicas := flags.Uint16("controller-replicas", install.DefaultControllerReplicas, "`NUMBER` of controller pods")
	i.setters["controller-replicas"] = func(o *install.Options) error {
		if *replicas == 0 {
			return errors.New("want at least 1")
		}
		o.ControllerReplicas = int32(unlessDefault(*replicas, *replicas == install.DefaultControllerReplicas))
		return nil
	}
	strategy := flags.String("agent-update-strategy", "10%", "number or percentage of `AGENTS` to replace at a time, or OnDelete")
	i.setters["agent-update-strategy"] = func(o *install.Options) error {
		o.AgentUpdateStrategy = install.ParseUpdateStrategy(*strategy)
		return nil
	}
	mtu := flags.Uint16("mtu", 0, "upper limit in `BYTES` for the MTU between nodes (default: that of each node's interface)")
	i.setters["mtu"] = func(o *install.Options) error { o.MTU = *mtu; return nil }
	i.addTransit(flags)
	i.addGlobalDNS(flags)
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
			return cli.UsageError("--%s %s: %v", name, strings.Trim(flags.Lookup(name).Value.String(), "[]"), err)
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
