package main

import (
	"slices"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"

	"github.com/spf13/cobra"
)

// currentContextUsers default to the current context where no agent runs, as does
// every list and status. They change no cluster, except for the two ends of a
// token, of which each does nothing without the other.
var currentContextUsers = []string{
	"top", "ui", "events", "peers", "members", "troubleshoot", "bundle", "flows", "observe", "hubble", "metrics",
	"certs", "certs show", "node credentials", "service exposed", "l7 stats", "l7 tap", "bpf drops", "kvstore backup",
	"policy explain", "policy drops", "policy try", "policy suggest", "policy ca", "gateway explain",
	"global-dns records", "global-dns check", "svid bundle", "svid oidc",
	"token create", "connect",
}

// applyContexts decides for each command how it treats the selected contexts. Most
// that query or change a cluster run once for each.
func applyContexts(root *cobra.Command, e *cli.Env) {
	eachCommand(root, func(c *cobra.Command) {
		if c.Name() == "list" || c.Name() == "status" || slices.Contains(currentContextUsers, commandName(c)) {
			cli.DefaultToCurrentContext(c)
		}
	})

	for _, c := range root.Commands() {
		switch {
		case slices.Contains([]string{"top", "ui", "connectivity", "connect"}, c.Name()): // these use all contexts at once
		case c.Name() == "migrate": // "migrate mesh" uses all contexts at once
			check, _, _ := c.Find([]string{"check"})
			wrapEach(check, e.EachContext)
		case c.Name() == "kvstore":
			c.RunE = cli.NoContext(c.RunE)
			for _, sub := range c.Commands() {
				if sub.Name() == "init" {
					sub.RunE = cli.NoContext(sub.RunE)
				} else {
					sub.RunE = e.EachContext(sub.RunE)
				}
			}
		case c.GroupID == "join" || c.GroupID == "ask":
			wrapEach(c, e.EachContext)
		case c.GroupID == "install" && c.Flags().Lookup("namespace") != nil: // it has cli.KubeFlags
			c.RunE = cli.NoContext(e.RejectAmbiguousContext(c.RunE))
		default:
			wrapEach(c, cli.NoContext)
		}
	}
}

// commandName returns a command's path without the program, such as "l7 tap".
func commandName(c *cobra.Command) string { return strings.TrimPrefix(c.CommandPath(), "clustermesh ") }
