package cli

import (
	"context"
	"time"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

// These limit the time that tab completion blocks the shell. A context takes
// several requests to its API server.
const (
	completeTimeout        = 500 * time.Millisecond
	completeContextTimeout = 3 * time.Second
)

// completion is a cobra completion function. An empty result is not an error.
type completion func(cmd *cobra.Command, args []string, toComplete string) ([]cobra.Completion, cobra.ShellCompDirective)

func (e *Env) completeNodes(cmd *cobra.Command, _ []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
	dir, _ := cmd.Flags().GetString("dir")
	return e.Testbed.Nodes(dir), cobra.ShellCompDirectiveNoFileComp
}

// completeFirst completes the first argument with the candidates that ask fetches
// from the agent.
func completeFirst(e *Env, ask func(context.Context, *api.Client) ([]cobra.Completion, error)) completion {
	return func(cmd *cobra.Command, args []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}

		e.Context = e.contextToComplete(cmd)
		timeout := completeTimeout
		if e.Context != "" {
			timeout = completeContextTimeout
		}

		c, err := e.Client(cmd)
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		defer c.Close()
		ctx, cancel := context.WithTimeout(cmd.Context(), timeout)
		defer cancel()
		words, err := ask(ctx, c)
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return words, cobra.ShellCompDirectiveNoFileComp
	}
}

// contextToComplete returns the context whose names to offer, or "" for a socket.
func (e *Env) contextToComplete(cmd *cobra.Command) string {
	e.namedCurrentContext = true // A note would garble the shell's prompt.
	if names, _ := e.Contexts(cmd); len(names) > 0 {
		return names[0]
	}
	if e.lacksAgent(cmd) {
		return e.currentContext(cmd)
	}
	return ""
}

// CompletePeers completes the name of a peer.
func (e *Env) CompletePeers() completion {
	return completeFirst(e, func(ctx context.Context, c *api.Client) (words []cobra.Completion, err error) {
		peers, err := c.Peers(ctx)
		for _, p := range peers {
			words = append(words, cobra.CompletionWithDesc(render.Printable(p.Name), render.Printable(p.State)))
		}
		return words, err
	})
}

// CompleteClusters completes the name of the agent's cluster or of a peer.
func (e *Env) CompleteClusters() completion {
	return completeFirst(e, func(ctx context.Context, c *api.Client) ([]cobra.Completion, error) {
		status, err := c.Status(ctx)
		if err != nil {
			return nil, err
		}
		words := []cobra.Completion{render.Printable(status.Cluster)}
		for _, p := range status.Peers {
			words = append(words, render.Printable(p.Name))
		}
		return words, nil
	})
}

// CompleteOwnCluster completes the name of the agent's cluster.
func (e *Env) CompleteOwnCluster() completion {
	return completeFirst(e, func(ctx context.Context, c *api.Client) ([]cobra.Completion, error) {
		status, err := c.Status(ctx)
		if err != nil {
			return nil, err
		}
		return []cobra.Completion{render.Printable(status.Cluster)}, nil
	})
}

// CompleteTokens completes the ID of a token.
func (e *Env) CompleteTokens() completion {
	return completeFirst(e, func(ctx context.Context, c *api.Client) (words []cobra.Completion, err error) {
		tokens, err := c.Tokens(ctx)
		for _, t := range tokens {
			words = append(words, cobra.CompletionWithDesc(render.Printable(t.ID), render.Printable(t.State)))
		}
		return words, err
	})
}

// CompleteCerts completes a certificate's name, which may have two words.
func (e *Env) CompleteCerts() completion {
	return completeFirst(e, func(ctx context.Context, c *api.Client) (words []cobra.Completion, err error) {
		certs, err := c.Certs(ctx)
		for _, c := range certs {
			words = append(words, cobra.CompletionWithDesc(render.Printable(c.Name), render.Printable(c.State)))
		}
		return words, err
	})
}
