package inspectcmd

import (
	"fmt"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func NewKeyringCommand(e *cli.Env) *cobra.Command {
	cmd := cli.ParentCommand("keyring", "Manage gossip encryption keys", `  clustermesh keyring list

  # Rotate the key
  clustermesh keyring add
  clustermesh keyring use 1f0c2a9e
  clustermesh keyring remove 41d75f0c`,
		keyringCommand(e, "list", "List key fingerprints and how many nodes have each", 0),
		keyringAddCommand(e),
		keyringCommand(e, "use", "Encrypt with a key that all nodes have", 1),
		keyringCommand(e, "remove", "Remove an unused key from all nodes", 1))
	cmd.Long = `Manage the mesh-wide gossip encryption keys. They rotate automatically every day, and after
a disconnect or a revocation. To rotate now, add a key, use it, then remove the old one.
Each step travels over mTLS and returns once all live nodes of all clusters have taken it.
Keys are identified by fingerprint and never printed.`
	return cmd
}

func keyringCommand(e *cli.Env, action, short string, args int) *cobra.Command {
	use := action
	example := "  clustermesh keyring " + action
	if args > 0 {
		use = action + " FINGERPRINT"
		example = example + " 1f0c2a9e"
	}
	cmd := &cobra.Command{Use: use, Short: short, Example: example, Args: cobra.ExactArgs(args)}
	return withKeyring(e, cmd, func(cmd *cobra.Command, args []string) (api.KeyringRequest, error) {
		return api.KeyringRequest{Action: action, Fingerprint: strings.Join(args, "")}, nil
	})
}

func keyringAddCommand(e *cli.Env) *cobra.Command {
	var given bool
	cmd := &cobra.Command{
		Use:   "add",
		Short: "Add a key to all nodes",
		Long: `Add a key that all nodes accept for decryption. The agent generates it unless you
pass --stdin.`,
		Example: `  clustermesh keyring add
  head -c 32 /dev/urandom | base64 | clustermesh keyring add --stdin`,
		Args: cobra.NoArgs,
	}
	cmd.Flags().BoolVar(&given, "stdin", false, "read the key (32 bytes, base64) from stdin")
	return withKeyring(e, cmd, func(*cobra.Command, []string) (api.KeyringRequest, error) {
		req := api.KeyringRequest{Action: "add"}
		if given {
			if _, err := fmt.Fscan(e.TextIn(), &req.Key); err != nil {
				return req, fmt.Errorf("read the key from stdin: %w", err)
			}
		}
		return req, nil
	})
}

// withKeyring adds -o to a keyring command, and makes it print the resulting keyring.
func withKeyring(e *cli.Env, cmd *cobra.Command, request func(*cobra.Command, []string) (api.KeyringRequest, error)) *cobra.Command {
	f := render.FormatTable
	e.OutputFlag(cmd, &f)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		req, err := request(cmd, args)
		if err != nil {
			return err
		}
		c, err := e.Client(cmd)
		if err != nil {
			return err
		}
		defer c.Close()
		ring, err := c.Keyring(cmd.Context(), req)
		if err != nil {
			return err
		}
		if f != render.FormatTable {
			return render.Encode(e.Out, f, ring, false)
		}
		t := render.NewTable("KEY", "HELD BY", "USED BY", "STATUS")
		for _, k := range ring.Keys {
			status := "accepted"
			if k.Primary {
				status = "encrypts"
			}
			t.Add(k.Fingerprint, fmt.Sprintf("%d of %d", k.Held, k.Alive), fmt.Sprintf("%d of %d", k.Used, k.Alive), status)
		}
		e.Printer().Table(t)
		return nil
	}
	return cmd
}
