package cli

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strings"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/k8s"
	"causeway/k8s/remote"
	"causeway/observe/api"

	"github.com/spf13/cobra"
	"sigs.k8s.io/yaml"
)

// ContextEnv is the environment variable with the default for --context.
const ContextEnv = "CAUSEWAY_CONTEXT"

// contextsType distinguishes the global --context from the single-valued flag of
// commands such as install.
const contextsType = "stringArray"

// AddContextFlags adds the global flags that select Kubernetes clusters.
func AddContextFlags(root *cobra.Command, e *Env) {
	flags := root.PersistentFlags()
	flags.StringArray("context", nil, "kubeconfig context `NAME` of the cluster (repeatable; default $"+ContextEnv+")")
	flags.Bool("all-contexts", false, "use every kubeconfig context that has Causeway installed")
	flags.String("kubeconfig", "", KubeconfigUsage)
	_ = root.RegisterFlagCompletionFunc("context", CompleteContexts)
}

// CompleteContexts completes the name of a kubeconfig context.
func CompleteContexts(cmd *cobra.Command, _ []string, _ string) ([]cobra.Completion, cobra.ShellCompDirective) {
	kubeconfig, _ := cmd.Flags().GetString("kubeconfig")
	names, _ := k8s.Contexts(kubeconfig)
	return names, cobra.ShellCompDirectiveNoFileComp
}

// Contexts returns the contexts that the command line selects. With none, the
// command uses an agent's socket.
func (e *Env) Contexts(cmd *cobra.Command) ([]string, error) {
	flag := cmd.Flags().Lookup("context")
	if flag == nil || flag.Value.Type() != contextsType {
		return nil, nil
	}
	names, _ := cmd.Flags().GetStringArray("context")
	all, _ := cmd.Flags().GetBool("all-contexts")
	socket, _ := cmd.Flags().GetString("socket")
	node, _ := cmd.Flags().GetString("node")
	switch {
	case all && len(names) > 0:
		return nil, UsageError("--context and --all-contexts are mutually exclusive")
	case socket != "" && (all || len(names) > 0):
		return nil, UsageError("--socket selects a local agent and cannot be combined with a context")
	case all:
		e.AllContexts = true
		kubeconfig, _ := cmd.Flags().GetString("kubeconfig")
		names, err := k8s.Clusters(kubeconfig)
		if err == nil && len(names) == 0 {
			err = errors.New("the kubeconfig has no contexts: specify another file with --kubeconfig")
		}
		if err != nil {
			return nil, UsageError("%v", err)
		}
		return names, nil
	}
	if len(names) > 0 || socket != "" || e.Getenv(api.SocketEnv) != "" || strings.Contains(node, "/") {
		return names, nil
	}
	if named := e.Getenv(ContextEnv); named != "" {
		return []string{named}, nil
	}

	if cmd.Annotations[currentContextKey] != "" && e.lacksAgent(cmd) {
		if current := e.UseCurrentContext(cmd); current != "" {
			return []string{current}, nil
		}
	}
	return nil, nil
}

// ClusterClient returns a client for an agent in a context's cluster. See placeOf
// for the choice of node.
func ClusterClient(cmd *cobra.Command, name, node string) (*api.Client, error) {
	kubeconfig, _ := cmd.Flags().GetString("kubeconfig")
	return RemoteClient(kubeconfig, name, placeOf(cmd, name, node))
}

// placeOf selects a node's agent, or else the one that --node names, or any.
func placeOf(cmd *cobra.Command, name, node string) remote.Place {
	if node == "" {
		node, _ = cmd.Flags().GetString("node")
	}
	return remote.Place{Cluster: name, Node: node[strings.LastIndexByte(node, '/')+1:]}
}

// UnlessNode returns a client for the whole of c's cluster, unless --node selects one node.
func UnlessNode(cmd *cobra.Command, c *api.Client) *api.Client {
	if hasNode(cmd) {
		return c
	}
	return c.ForCluster()
}

// AsksCluster reports whether the command line selects a cluster, and none of its nodes. On
// a node, without a context, probes and scripts rely on getting that node's answer.
func (e *Env) AsksCluster(cmd *cobra.Command) bool { return e.Context != "" && !hasNode(cmd) }

func hasNode(cmd *cobra.Command) bool {
	node, _ := cmd.Flags().GetString("node")
	return node != ""
}

// RemoteClient returns a client for an agent of a cluster that a kubeconfig names.
func RemoteClient(kubeconfig, name string, at remote.Place) (*api.Client, error) {
	rest, err := k8s.RESTConfig(kubeconfig, name, false)
	if err != nil {
		return nil, UsageError("%v", err)
	}
	dial := func(ctx context.Context) (net.Conn, error) { return remote.Reach(ctx, rest, at) }
	return api.NewDialingClient(at.Cluster, dial).RequireSupported(), nil
}

// EachContext wraps a RunE so that it runs once per selected context.
func (e *Env) EachContext(inner func(*cobra.Command, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		names, err := e.Contexts(cmd)
		if err != nil {
			return err
		}
		if len(names) == 1 {
			e.Context = names[0]
		}
		if len(names) < 2 {
			return inner(cmd, args)
		}
		if watching, _ := cmd.Flags().GetBool("watch"); watching {
			return UsageError("--watch supports only one cluster: specify a single --context")
		}
		if flag := cmd.Flags().Lookup("output"); flag != nil {
			if w, ok := flag.Value.(outputValue); ok && *w.Format != render.FormatTable {
				return e.collect(names, *w.Format, func() error { return inner(cmd, args) })
			}
		}
		return e.runWithHeadings(names, func() error { return inner(cmd, args) })
	}
}

// NoContext rejects the global context flags for a command that queries no
// cluster. A command's own --context is not affected.
func NoContext(inner func(*cobra.Command, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		for _, name := range []string{"context", "all-contexts"} {
			if flag := cmd.Flags().Lookup(name); flag != nil && flag.Changed && (name != "context" || flag.Value.Type() == contextsType) {
				return UsageError("%s does not query a cluster: remove --%s", cmd.CommandPath(), name)
			}
		}
		return inner(cmd, args)
	}
}

// runWithHeadings runs a command in each context, with the context's name as a heading.
func (e *Env) runWithHeadings(names []string, run func() error) (worst error) {
	for i, name := range names {
		if i > 0 {
			fmt.Fprintln(e.Out)
		}
		fmt.Fprintln(e.Out, e.Printer().Paint(render.Bold, render.Printable(name)+":"))
		if err := e.inContext(name, run); errors.Is(err, context.Canceled) {
			return err
		} else if err != nil {
			worst = err
		}
	}
	return worst
}

// collect merges a command's output from all contexts into one object, keyed by context.
func (e *Env) collect(names []string, f render.Format, run func() error) (worst error) {
	output := map[string]json.RawMessage{}
	for _, name := range names {
		all := e.Out
		one := new(bytes.Buffer)
		e.Out = one
		err := e.inContext(name, run)
		e.Out = all
		if errors.Is(err, context.Canceled) {
			return err
		} else if err != nil {
			worst = err
		}
		if doc, err := yaml.YAMLToJSON(one.Bytes()); err == nil && one.Len() > 0 {
			output[name] = doc
		}
	}
	return cmp.Or(render.Encode(e.Out, f, output, false), worst)
}

// inContext runs a command in one of several contexts. It prints an error at
// once, so that the caller can continue with the others.
func (e *Env) inContext(name string, run func() error) error {
	e.Context = name
	err := run()
	var exit *ExitError
	switch {
	case err == nil, errors.Is(err, context.Canceled), errors.As(err, &exit) && exit.Err == nil:
		return err
	case e.AllContexts && errors.Is(err, remote.ErrNotInstalled):
		fmt.Fprintf(e.Err, "skipping %s: Causeway is not installed\n", render.Printable(name))
		return nil
	}
	fmt.Fprintf(e.Err, "error: %s: %s\n", render.Printable(name), CleanError(HideTokens(err.Error())))
	return &ExitError{Code: ExitFailed}
}
