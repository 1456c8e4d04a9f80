package cli

import (
	"context"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

// ShowImports returns a function for [render.Printer.Rename], which gives
// multi-cluster services their own names.
func ShowImports(ctx context.Context, c *api.Client) func(string) string {
	var names api.ImportNames
	return func(text string) string { return names.Show(ctx, c, text) }
}

// CompleteServices completes a prefix and the NAMESPACE/NAME of a Service.
func (e *Env) CompleteServices(prefix string) completion {
	return completeFirst(e, func(ctx context.Context, c *api.Client) (words []cobra.Completion, err error) {
		services, err := c.Services(ctx)
		for _, s := range services {
			words = append(words, prefix+render.Printable(s.ShownName().String()))
		}
		return words, err
	})
}

// CompleteHostServices completes the name of a Service that the host exposes.
func (e *Env) CompleteHostServices() completion {
	return completeFirst(e, func(ctx context.Context, c *api.Client) (words []cobra.Completion, err error) {
		services, err := c.HostServices(ctx)
		for _, s := range services {
			words = append(words, render.Printable(s.Service))
		}
		return words, err
	})
}
