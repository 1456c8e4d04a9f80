package inspectcmd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/k8s/remote"
	"causeway/observe/api"
	"causeway/observe/ui"

	"github.com/spf13/cobra"
)

// uiAddress has the port of Hubble UI's port-forward.
const uiAddress = "127.0.0.1:12000"

func NewUICommand(e *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ui",
		Short: "Serve a web UI with the mesh's health, a service map and flows",
		Long: `Serve a read-only web UI until interrupted, and print its URL. It shows problems and their fixes,
clusters and links, global Services, a service map, flows and policies.

One agent reports every cluster, but only the links, flows and policies that involve its own.
Use --all-contexts to see all of them. With a context, flows need the RBAC permission pods/exec.

The UI has no authentication, so it listens on loopback only.`,
		Example: `  clustermesh ui --all-contexts
  clustermesh ui --context east --listen 127.0.0.1:8080
  clustermesh ui --node east/node1`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			listener, err := ListenUI(cmd)
			if err != nil {
				return err
			}
			defer listener.Close()
			var clients UIClients
			defer clients.Close()
			sources, err := uiSources(e, cmd, &clients)
			if err != nil {
				return err
			}
			fmt.Fprintf(e.Out, "The UI is at http://%s/\nPress Ctrl-C to stop.\n", listener.Addr())
			return ui.Serve(cmd.Context(), listener, sources...)
		},
	}
	AddListenFlag(cmd)
	return cmd
}

// AddListenFlag adds --listen, the UI's address.
func AddListenFlag(cmd *cobra.Command) {
	cmd.Flags().String("listen", "", "loopback `HOST:PORT` of the UI (default "+uiAddress+", or a free port if that is in use)")
}

// ListenUI opens the listener that --listen specifies.
func ListenUI(cmd *cobra.Command) (listener net.Listener, err error) {
	if address, _ := cmd.Flags().GetString("listen"); address != "" {
		listener, err = ui.Listen(address)
	} else {
		listener, err = ui.Listen(uiAddress)
		if errors.Is(err, cli.ErrAddressInUse) {
			listener, err = ui.Listen("127.0.0.1:0")
		}
	}
	if err != nil {
		return nil, cli.UsageError("--listen: %w", err)
	}
	return listener, nil
}

// UIClients are the clients to close when the UI stops.
type UIClients []*api.Client

func (c *UIClients) agent(name string, client, streaming *api.Client, flags ...string) ui.Agent {
	*c = append(*c, client, streaming)
	return ui.Agent{Name: name, Flags: flags, API: client, Flows: streaming.Observer()}
}

// BedAgent returns the agent of a test-bed's node, which is CLUSTER/NODE.
func (c *UIClients) BedAgent(dir, node string, client *api.Client) ui.Agent {
	flags := []string{"--node", node}
	if dir != "" {
		flags = append(flags, "--dir", dir)
	}
	return c.agent(node, client, client, flags...)
}

func (c *UIClients) Close() {
	for _, client := range *c {
		client.Close()
	}
}

// uiSources returns a source for each context, or else one for the socket. A
// context's client finds another agent by itself when it reconnects.
func uiSources(e *cli.Env, cmd *cobra.Command, clients *UIClients) (sources []ui.Source, err error) {
	contexts, err := e.Contexts(cmd)
	if err != nil {
		return nil, err
	}
	if len(contexts) == 0 {
		source, err := localUISource(e, cmd, clients)
		return []ui.Source{source}, err
	}
	for _, name := range contexts {
		client, err := e.InCluster(cmd, name, "")
		if err != nil {
			return nil, err
		}
		streaming, err := e.StreamingClientIn(cmd, name)
		if err != nil {
			return nil, err
		}
		sources = append(sources, ui.Source{clients.agent(name, cli.UnlessNode(cmd, client), streaming, contextFlags(cmd, name)...)})
	}
	if e.AllContexts {
		sources = installedContexts(cmd.Context(), e, sources)
		if len(sources) == 0 {
			return nil, cli.UsageError("Causeway is not installed in any context: run clustermesh install")
		}
	}
	return sources, nil
}

// contextFlags returns the flags that select the same agent in another command.
func contextFlags(cmd *cobra.Command, context string) []string {
	flags := []string{"--context", context}
	for _, name := range []string{"kubeconfig", "node"} {
		if value, _ := cmd.Flags().GetString(name); value != "" {
			flags = append(flags, "--"+name, value)
		}
	}
	return flags
}

// installedContexts also keeps the clusters that do not respond, because they may
// recover.
func installedContexts(ctx context.Context, e *cli.Env, sources []ui.Source) (kept []ui.Source) {
	ctx, cancel := context.WithTimeout(ctx, topTimeout)
	defer cancel()
	errs := make([]error, len(sources))
	var requested sync.WaitGroup
	for i, s := range sources {
		requested.Go(func() { _, errs[i] = s[0].API.Status(ctx) })
	}
	requested.Wait()
	for i, s := range sources {
		if errors.Is(errs[i], remote.ErrNotInstalled) {
			fmt.Fprintf(e.Err, "skipping %s: Causeway is not installed\n", render.Printable(s[0].Name))
		} else {
			kept = append(kept, s)
		}
	}
	return kept
}

// localUISource lets the other nodes of a test-bed's cluster stand in for the selected
// one. Another cluster's agent would lack its flows and problems.
func localUISource(e *cli.Env, cmd *cobra.Command, clients *UIClients) (ui.Source, error) {
	client, err := e.Client(cmd)
	if err != nil {
		return nil, err
	}
	node, _ := cmd.Flags().GetString("node")
	dir, _ := cmd.Flags().GetString("dir")
	if node == "" {
		var flags []string
		if client.Socket() != api.DefaultSocket {
			flags = []string{"--socket", client.Socket()}
		}
		return ui.Source{clients.agent("at "+client.Socket(), client.ForCluster(), client, flags...)}, nil
	}
	source := ui.Source{clients.BedAgent(dir, node, client)}
	cluster, _, _ := strings.Cut(node, "/")
	for _, other := range e.Testbed.Nodes(dir) {
		socket, err := e.Testbed.SocketOf(dir, other)
		if err == nil && other != node && strings.HasPrefix(other, cluster+"/") {
			source = append(source, clients.BedAgent(dir, other, e.Connect(socket)))
		}
	}
	return source, nil
}
