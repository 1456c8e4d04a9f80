package install

import (
	"causeway/internal/installopt"
	"causeway/internal/version"
	"causeway/k8s/rollback"
	"causeway/lb"
)

var rejectedOptions = rollback.Loss{
	Feature: "new options", Fatal: true, Effect: "pods would not start, or not be replaced",
	Fix: "pass their defaults to clustermesh upgrade: 0, false or empty, unless its --help-all names another",
}

// rollbackLosses lists the options that must be reset before a rollback to target.
func (o *Options) rollbackLosses(target string) (lost rollback.Losses) {
	if o.Release != "" {
		return o.resetByHelm(target)
	}

	for _, flag := range o.flagsNewerThan(target) {
		lost.Add(rejectedOptions, flag)
	}
	return lost
}

// resetByHelm lists the values that Helm's rollback resets, if traffic would notice.
func (o *Options) resetByHelm(target string) (lost rollback.Losses) {
	add := func(kind rollback.Loss, flag string, inUse bool) {
		if option := installopt.ByFlag(flag); inUse && version.After(option.Since, target) {
			lost.Add(kind, option.Value)
		}
	}

	add(servedExternalIPs, "ignore-external-ips", o.LoadBalancer.IgnoreExternalIPs)
	add(l3Interfaces, "l3-interfaces", len(o.LoadBalancer.L3Interfaces) > 0)
	add(defaultMaglev, "lb-algorithm", o.LoadBalancer.Algorithm == lb.AlgorithmMaglev)
	return lost
}
