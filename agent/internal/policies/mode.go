package policies

import (
	"cmp"

	"causeway/internal/helmvalues"
	"causeway/internal/problem"
	"causeway/policy"
)

// syncMode passes a change of the mode to the catalog. It reports false until
// the primary CNI plugin's mode has been read for the first time.
func (e *enforcer) syncMode() (known bool) {
	mode := e.cfg.Mode
	if e.pluginMode != nil {
		mode, known = e.pluginMode()
		if !known {
			return e.state.entries != nil
		}
		mode.Audit = mode.Audit || e.cfg.Mode.Audit
	}
	mode.Enforcement = cmp.Or(mode.Enforcement, policy.EnforceDefault)
	if mode == e.catalog.mode {
		return true
	}
	if !mode.IsDefault() || !e.catalog.mode.IsDefault() {
		e.cfg.Log.Info("using a new policy mode", "mode", mode.String(), "source", mode.Source, "problem", mode.Problem)
	}
	e.catalog.mode = mode
	e.catalog.isolation = nil
	e.changed.catalog = true
	if p := mode.Isolation(e.cfg.Node.Cluster); p != nil {
		e.catalog.isolation = &entry{parsed: p, selectsNodes: mode.Nodes}
		if mode.Nodes {
			e.catalog.isolation.kinds = map[string]bool{policy.KindNode: true}
		}
	}
	for _, one := range e.catalog.entries {
		e.changed.policies[one.document.Ref] = true
	}
	return true
}

// under applies a mode to a new entry.
func (e *entry) under(mode policy.Mode) *entry {
	if e.parsed != nil && mode.Suspends(e.document.Ref) {
		e.parsed.Audit = true
		e.ignored = mode.Enforcement == policy.EnforceNever
		e.selectsNodes = e.selectsNodes && !e.ignored
	}
	return e
}

// audited reports whether a policy is not enforced, by its annotation or the mode.
func (e *entry) audited() bool {
	return e.document.Audit == "true" || (e.parsed != nil && e.parsed.Audit)
}

// Mode returns the mode that is in the kernel, or the zero value while the agent starts.
func (p *Policies) Mode() policy.Mode { return p.applied.Load().mode }

func modeProblems(m policy.Mode) problem.List {
	if m.Problem == "" {
		return nil
	}
	return problem.List{problem.New(problem.Policy, "Cilium's policy mode is unknown, so this node uses %s: %s", m, m.Problem).
		Advise("fix that, or set the mode with ").
		WithUpgrade(helmvalues.Option("policy-mode", ""), "")}
}

// modeWarnings reports where a policy allows more than under Cilium's audit mode.
func modeWarnings(m policy.Mode, e *entry) []string {
	if !m.Audit || e.ignored || !hasRule(e.parsed, func(r *policy.Rule) bool { return r.L7 != nil }) {
		return nil
	}
	return []string{"audit mode also suspends its L7 rules, which Cilium's audit mode still enforces"}
}
