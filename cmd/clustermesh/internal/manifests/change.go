package manifests

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/yamlfile"
	"causeway/k8s/manifest"
	"causeway/k8s/manifestfile"
	"causeway/lb/routing"
	"causeway/observe/api"
)

// Change is a command that applies or deletes the objects of some parts.
type Change struct {
	Files
	Deleting bool
	// Timeout is how long to wait until the nodes enforce policies.
	Timeout time.Duration

	dryRun bool
	format render.Format
}

// NewApply gives a command the flags and the behavior of "apply" for some parts.
func NewApply(e *cli.Env, cmd *cobra.Command, parts manifest.Parts) *Change {
	c := newChange(e, cmd, parts)
	c.applying = true

	cmd.Args = cobra.NoArgs
	cmd.RunE = func(cmd *cobra.Command, _ []string) error { return c.run(e, cmd) }
	return c
}

// A Deleter deletes the object that a command's argument names.
type Deleter func(ctx context.Context, client *api.Client, name string) ([]Result, error)

// NewDelete is [NewApply] for "delete". With byName, the command also takes one name instead of files.
func NewDelete(e *cli.Env, cmd *cobra.Command, parts manifest.Parts, byName Deleter) *Change {
	c := newChange(e, cmd, parts)
	c.Deleting = true

	cmd.Args = cobra.NoArgs
	if byName != nil {
		cmd.Args = func(cmd *cobra.Command, args []string) error {
			if (len(args) == 0) == (len(c.Paths) == 0) {
				return cli.UsageError("specify either a name or -f FILE")
			}
			return cobra.MaximumNArgs(1)(cmd, args)
		}
	}

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		switch {
		case len(args) == 0:
			return c.run(e, cmd)
		case c.dryRun:
			return cli.UsageError("--dry-run applies to files: use -f")
		}

		client, err := e.Client(cmd)
		if err != nil {
			return err
		}
		defer client.Close()

		results, err := byName(cmd.Context(), client, args[0])
		return c.finish(cmd.Context(), e, client, report{Objects: results}, err)
	}
	return c
}

func newChange(e *cli.Env, cmd *cobra.Command, parts manifest.Parts) *Change {
	c := &Change{Parts: parts, Timeout: time.Minute, format: render.FormatTable}
	c.AddFlags(cmd)
	cmd.Flags().BoolVar(&c.dryRun, "dry-run", false, "check everything and print the changes, but make none")
	e.OutputFlag(cmd, &c.format)
	return c
}

func (c *Change) run(e *cli.Env, cmd *cobra.Command) error {
	ctx := cmd.Context()
	set, err := c.Read(ctx, e)
	if err != nil {
		return err
	}
	requests, err := c.requests(set, func(manifest.Parts, *manifest.Object) bool { return true })
	if err != nil {
		return err
	}

	client, err := e.Client(cmd)
	if err != nil {
		return err
	}
	defer client.Close()

	// The agent checks all of one request before it changes anything, but not the next one.
	var results []Result
	if c.dryRun || len(requests) > 1 || c.toleratesMissing() {
		if results, err = c.send(ctx, client.DryRun(), requests); err != nil {
			return err
		}
		if requests, err = c.withoutMissing(e, set, results); err != nil {
			return err
		}
	}

	if !c.dryRun {
		results, err = c.send(ctx, client, requests)
	}
	if !c.dryRun && !c.Deleting && err == nil {
		refreshProblems(ctx, client, results)
	}
	return c.finish(ctx, e, client, newReport(set, results, c), err)
}

// A request has the objects of one part.
type request struct {
	part manifest.Parts
	body []byte
}

// requests puts the access controls before the Services that they protect, and removes them last.
func (c *Change) requests(set *manifest.Set, match func(manifest.Parts, *manifest.Object) bool) (all []request, _ error) {
	for _, part := range []manifest.Parts{manifest.Policies, manifest.Gateways, manifest.Services} {
		body := set.Request(part&c.Parts, func(o *manifest.Object) bool { return match(part, o) })
		if body == nil {
			continue
		}

		if _, err := manifestfile.Parse(body); err != nil {
			return nil, fmt.Errorf("the objects exceed what an agent takes at once, which is %d MiB of JSON with %d values: "+
				"use several commands", yamlfile.Small.Bytes>>20, yamlfile.Small.Values)
		}
		all = append(all, request{part, body})
	}

	if c.Deleting {
		slices.Reverse(all)
	}
	return all, nil
}

// toleratesMissing is true for "delete", which must be able to finish what it has begun.
func (c *Change) toleratesMissing() bool { return c.Deleting && c.Parts == manifest.All }

// withoutMissing reports the objects to delete that do not exist. One that two parts can have may
// have been applied to only one.
func (c *Change) withoutMissing(e *cli.Env, set *manifest.Set, checked []Result) ([]request, error) {
	found := map[routing.ID]manifest.Parts{}
	for _, r := range checked {
		if r.Action != api.NotFound {
			found[r.ID] |= r.part
		}
	}

	for _, o := range set.Objects {
		switch {
		case !c.Deleting || found[o.ID] != 0 || o.Kind == "EndpointSlice" || o.Kind == "Endpoints":
		case c.toleratesMissing() && len(found) > 0:
			e.Warnf("%s does not exist", o.ID)
		default:
			return nil, fmt.Errorf("%s: %s does not exist; nothing was deleted", o.Source, o.ID)
		}
	}

	return c.requests(set, func(part manifest.Parts, o *manifest.Object) bool { return !c.Deleting || found[o.ID]&part != 0 })
}

// send returns the results up to the first error.
func (c *Change) send(ctx context.Context, client *api.Client, requests []request) (all []Result, _ error) {
	for _, r := range requests {
		results, err := c.sendOne(ctx, client, r)
		if err != nil {
			return all, err
		}
		all = append(all, results...)
	}
	return all, nil
}

func (c *Change) sendOne(ctx context.Context, client *api.Client, r request) ([]Result, error) {
	switch {
	case r.part == manifest.Policies && c.Deleting:
		return OfPolicies(client.DeletePolicies(ctx, api.PolicyFile{Manifests: r.body}))
	case r.part == manifest.Policies:
		return OfPolicies(client.ApplyPolicies(ctx, api.PolicyFile{Manifests: r.body}))
	case r.part == manifest.Gateways && c.Deleting:
		return OfGateways(client.DeleteGatewayObjects(ctx, r.body, ""))
	case r.part == manifest.Gateways:
		return OfGateways(client.ApplyGatewayObjects(ctx, r.body, ""))
	case c.Deleting:
		return OfServices(client.DeleteServices(ctx, r.body))
	}
	return OfServices(client.ApplyServices(ctx, r.body))
}

// finish prints what was done, also before an error, and waits for the nodes.
func (c *Change) finish(ctx context.Context, e *cli.Env, client *api.Client, r report, err error) error {
	if err != nil && len(r.Objects) == 0 {
		return err
	}
	if err := r.print(e, c.format); err != nil {
		return err
	}
	if err != nil {
		return fmt.Errorf("%w; only the listed objects were changed", err)
	}

	if c.dryRun || !slices.ContainsFunc(r.Objects, func(r Result) bool { return r.part&manifest.Policies != 0 }) {
		return nil
	}
	return awaitEnforcement(ctx, e, client, c.Timeout)
}
