package cli

import (
	"context"
	"time"

	"causeway/agent/api"
	"causeway/cmd/clustermesh/internal/render"

	"github.com/spf13/cobra"
)

// completeTimeout limits the time that tab completion blocks the shell.
const completeTimeout = 500 * time.Millisecond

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
		c, err := e.Client(cmd)
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		defer c.Close()
		ctx, cancel := context.WithTimeout(cmd.Context(), completeTimeout)
		defer cancel()
		words, err := ask(ctx, c)
		if err != nil {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		return words, cobra.ShellCompDirectiveNoFileComp
	}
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
