package daemoncmd

import (
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"fmt"
	"io"
	"os"
	"strings"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/atomicfile"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func newKVStoreBackupCommand(e *cli.Env) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:   "backup FILE",
		Short: "Back up the cluster's etcd",
		Long: `Back up the data that agents cannot recreate: the CA, gossip keys, peers, and the Services,
policies and gateways applied with the CLI.

The file grants full control of the cluster, so only its owner can read it. It is JSON,
and later releases can read it.`,
		Example: `  clustermesh kvstore backup east.json --context east
  clustermesh kvstore backup - --node east/node1 | age -r RECIPIENT >east.json.age`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if args[0] == "-" && e.Terminal {
				return cli.UsageError("refusing to print the cluster's secrets to the terminal: pipe the output, or specify a file")
			}
			if args[0] != "-" {
				if err := cli.CheckOverwrite(args[0], force); err != nil {
					return err
				}
			}
			c, err := e.AdminClient(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			b, err := c.Backup(cmd.Context())
			if err != nil {
				return err
			}
			text, err := json.MarshalIndent(b, "", " ")
			if err != nil {
				return err
			}
			if args[0] == "-" {
				_, err = e.Out.Write(append(text, '\n'))
				return err
			}
			if err := atomicfile.Write(args[0], append(text, '\n'), 0o600); err != nil {
				return fmt.Errorf("writing the backup: %w", err)
			}
			fmt.Fprintf(e.Out, "%s: backed up %d entries of cluster %s. Keep it secret: it grants full control of the cluster\n", render.Printable(args[0]), len(b.Entries), render.Printable(b.Cluster))
			return nil
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "overwrite an existing file")
	return cmd
}

func newKVStoreRestoreCommand(e *cli.Env) *cobra.Command {
	var overwrite, listPeers, widen bool
	var skip []string
	var caDir string
	cmd := &cobra.Command{
		Use:   "restore FILE",
		Short: "Restore the cluster's etcd from a backup",
		Long: `Restore missing entries from a backup of the same cluster. Entries that differ are
listed and left unchanged unless you pass --overwrite. Policies and gateway objects that
were deleted after the backup are listed too, and come back only with --overwrite or
--allow-wider-access.

If etcd was lost, start a new one that accepts the agents' existing certificates, then
restore. Agents use their last known state in the meantime.

The backup's peers regain access, but later scopes and disconnects remain unless you pass
--allow-wider-access. If etcd and all nodes have lost their disks, only the backup is left:
check it with --list-peers, and exclude peers with --skip-peer. A backup made under another
CA is rejected: reinstall with the CA from --extract-ca first.`,
		Example: "  clustermesh kvstore restore east.json --context east",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			b, err := cli.Work(cmd.Context(), &e.Console, func(func(string)) (api.Backup, error) {
				return readBackup(e, args[0])
			})
			if err != nil {
				return err
			}

			if cmd.Flags().Changed("extract-ca") {
				return extractCA(e, &b, caDir)
			}
			if err := skipPeers(&b, skip); err != nil {
				return err
			}
			if listPeers {
				listBackupPeers(e, &b)
				return nil
			}
			b.Options = api.RestoreOptions{Widen: widen, Skipped: skip}
			for _, p := range backupPeers(&b) {
				fmt.Fprintf(e.Out, "the backup has the peer %s\n", withScope(p))
			}
			c, err := e.AdminClient(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			done, err := c.Restore(cmd.Context(), &b, overwrite)
			if err != nil {
				return err
			}
			fmt.Fprintln(e.Out, restoreSummary(len(b.Entries), done))
			for _, note := range done.Notes {
				fmt.Fprintln(e.Out, render.Printable(note))
			}
			if len(done.Other) > 0 {
				fmt.Fprintf(e.Out, "skipped %d entries that exist with different values; use --overwrite to replace them:\n  %s\n", len(done.Other), render.Printable(strings.Join(done.Other, "\n  ")))
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&listPeers, "list-peers", false, "print the backup's peers and their scopes, and restore nothing")
	cmd.Flags().StringSliceVar(&skip, "skip-peer", nil, "`NAMES` of peers to leave out")
	cmd.Flags().StringVar(&caDir, "extract-ca", "", "write the backup's ca.crt and ca.key to `DIR`, and restore nothing")
	cmd.Flags().BoolVar(&widen, "allow-wider-access", false,
		"undo scopes, disconnects and deletions of policies that are newer than the backup")
	cmd.MarkFlagsMutuallyExclusive("list-peers", "extract-ca")
	cmd.Flags().BoolVar(&overwrite, "overwrite", false, "replace entries that differ from the backup")
	return cmd
}

// restoreSummary accounts for all entries of a backup.
func restoreSummary(entries int, done *api.Restored) string {
	text := fmt.Sprintf("restored %d entries; %d were already present", done.Written, done.Same)
	switch rest := entries - done.Written - done.Same - len(done.Other); {
	case rest > 0:
		text += fmt.Sprintf("; left out %d that agents recreate or that are explained below", rest)
	case done.Written+len(done.Other)+len(done.Notes) == 0:
		text += ", so nothing was missing"
	}
	return text
}

// readBackup decodes a stream, so that another kind of file is rejected at once.
func readBackup(e *cli.Env, name string) (b api.Backup, _ error) {
	in := e.Stdin()
	if name != "-" {
		file, err := os.Open(name)
		if err != nil {
			return b, cli.UsageError("reading the backup: %v", err)
		}
		defer file.Close()
		in = file
	}

	if err := jsonv2.UnmarshalRead(io.LimitReader(cli.AsUTF8(in), api.MaxBackup), &b); err != nil || b.Version == 0 {
		return b, cli.UsageError("%s is not a complete Causeway etcd backup of at most %d MiB: create one with "+
			"clustermesh kvstore backup", render.Printable(name), api.MaxBackup>>20)
	}
	return b, nil
}
