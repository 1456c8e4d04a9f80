package inspectcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/identity"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

// rotatePollInterval is the polling interval of rotate --wait.
const rotatePollInterval = 250 * time.Millisecond

func NewEncryptionCommand(e *cli.Env) *cobra.Command {
	cmd := cli.ParentCommand("encryption", "Inspect WireGuard encryption and rotate keys", `  clustermesh encryption status
  clustermesh encryption status --node east/node1 -o json
  clustermesh encryption rotate --wait`,
		newEncryptionStatusCommand(e), newEncryptionRotateCommand(e))
	return cmd
}

func newEncryptionStatusCommand(e *cli.Env) *cobra.Command {
	return cli.Query[*api.Encryption]{
		Use:   "status",
		Short: "Show tunnel encryption, keys and drops",
		Long: `Show the tunnel to each node: WireGuard, plain (excluded by encryption.mode), or closed
(encryption is required but unavailable) with the reason. Also shows this node's
devices, keys and dropped packets.

Exit codes:
  0  all required encryption is available
  1  some traffic cannot be encrypted, or the request failed
  2  usage error, or no agent found`,
		Example: `  clustermesh encryption status
  clustermesh encryption status -o json | jq '.nodes[] | select(.mode == "closed")'`,
		Get:   (*api.Client).Encryption,
		Print: printEncryption,
		Verdict: func(s *api.Encryption) error {
			if len(s.Problems) > 0 {
				return &cli.ExitError{Code: cli.ExitFailed}
			}
			return nil
		},
	}.Command(e)
}

func printEncryption(p *render.Printer, s *api.Encryption) {
	p.Printf("encryption: %s\n", s.Mode)
	for _, problem := range s.Problems {
		p.Printf("  - %s\n", p.Paint(render.Red, render.Printable(problem)))
	}
	for _, d := range s.Devices {
		p.Printf("  device %s (%s), port %d/udp, tunnel address %s, MTU %d\n", render.Printable(d.Name), kindText(d), d.Port, d.Address, d.MTU)
		p.Printf("    key %s, %s old%s\n", d.Key, p.Age(d.Made), preferredText(s, d))
	}
	if len(s.Devices) > 0 {
		p.Printf("  %s\n", nextRotation(p, s))
	}
	printRotation(p, s.Rotation)
	p.Printf("\n")
	p.Table(encryptionTable(p, s.Nodes))
	if drops := encryptionDropTable(s); len(drops.Rows) > 0 {
		p.Printf("\n")
		p.Table(drops)
	}
	if len(s.Repairs) > 0 {
		var repairs []string
		for _, what := range slices.Sorted(maps.Keys(s.Repairs)) {
			repairs = append(repairs, fmt.Sprintf("%d × %s", s.Repairs[what], render.Printable(what)))
		}
		p.Printf("\nrestored after external removal: %s\n", strings.Join(repairs, ", "))
	}
}

func kindText(d api.WireGuardDevice) string {
	if d.PID > 0 {
		return fmt.Sprintf("%s, process %d", d.Kind, d.PID)
	}
	return d.Kind
}

func preferredText(s *api.Encryption, d api.WireGuardDevice) string {
	switch {
	case len(s.Devices) < 2:
		return ""
	case d.Preferred:
		return ", preferred"
	}
	return ", secondary"
}

func nextRotation(p *render.Printer, s *api.Encryption) string {
	switch {
	case s.Rotation != nil:
		return fmt.Sprintf("key rotation in progress: %s, for %s", stepText(s.Rotation), p.Age(s.Rotation.Since))
	case s.RotateEvery == 0:
		return "automatic key rotation is off (encryption.rotateEvery is 0)"
	case s.Next.IsZero():
		return "next key rotation: unknown"
	}
	return "next key rotation: " + p.Until(s.Next)
}

// encryptionText summarizes node-to-node encryption in one line.
func encryptionText(s api.EncryptionSummary) string {
	text := "encryption " + string(s.Mode)
	if s.Kind != "" {
		text += " with WireGuard (" + s.Kind + ")"
	}
	for _, mode := range []identity.TunnelMode{identity.TunnelWireGuard, identity.TunnelPlain, identity.TunnelClosed} {
		if n := s.Nodes[mode]; n > 0 {
			text += fmt.Sprintf(", %d nodes %s", n, mode)
		}
	}
	if s.Rotating {
		text += ", key rotation in progress"
	}
	return text
}

// stepText describes the current step of a key rotation.
func stepText(r *api.Rotation) string {
	switch {
	case r.Store:
		return "waiting for this cluster's etcd"
	case r.Step == "moving":
		return "moving this node's tunnels to the new key"
	}
	return "waiting for traffic on the old key to stop"
}

func printRotation(p *render.Printer, r *api.Rotation) {
	if r == nil {
		return
	}
	for _, w := range r.Waiting {
		p.Printf("    waiting for %s, %s so far: %s\n", render.Printable(w.Cluster+"/"+w.Node), p.Age(w.Since), render.Printable(w.Why))
	}
}

func encryptionTable(p *render.Printer, nodes []api.EncryptionNode) *render.Table {
	t := render.NewTable("NODE", "MTU", "HANDSHAKE", "IN", "OUT", "ENDPOINT", "KEEPALIVE", "MODE")
	t.Optional("KEEPALIVE", "MTU", "IN", "OUT", "ENDPOINT")
	for _, n := range nodes {
		mode := string(n.Mode)
		if n.Why != "" {
			mode += ": " + n.Why
		}
		if n.Mode != identity.TunnelWireGuard {
			t.Add(n.Cluster+"/"+n.Node, n.MTU, "", "", "", "", "", mode)
			continue
		}
		handshake := "never"
		if !n.Handshake.IsZero() {
			handshake = p.Age(n.Handshake) + " ago"
		}
		keepalive := "off"
		if n.Keepalive > 0 {
			keepalive = fmt.Sprintf("%ds", n.Keepalive)
		}
		if n.Status.Error != "" {
			mode = "error: " + n.Status.Error
		} else if !n.Session {
			mode = "pending: no session"
		}
		t.Add(n.Cluster+"/"+n.Node, n.MTU, handshake, render.Size(int64(n.Received)), render.Size(int64(n.Transmitted)), n.Endpoint, keepalive, mode)
	}
	return t
}

// encryptionDropTable lists the drops in the BPF programs and on the devices.
func encryptionDropTable(s *api.Encryption) *render.Table {
	t := render.NewTable("DROPPED", "DIRECTION", "PACKETS")
	for _, d := range s.Drops {
		t.Add(d.Reason, d.Direction, d.Packets)
	}
	for _, d := range s.Devices {
		if d.DroppedReceive > 0 {
			t.Add("by device "+d.Name, "ingress", d.DroppedReceive)
		}
		if d.DroppedTransmit > 0 {
			t.Add("by device "+d.Name, "egress", d.DroppedTransmit)
		}
	}
	return t
}

func newEncryptionRotateCommand(e *cli.Env) *cobra.Command {
	var wait bool
	timeout := 2 * time.Minute
	cmd := &cobra.Command{
		Use:   "rotate",
		Short: "Rotate this node's WireGuard key",
		Long: `Rotate this node's WireGuard key now, ahead of encryption.rotateEvery, without packet
loss. Each node switches to the new key after a handshake, and the old key is removed
once unused. If a rotation is in progress, no new one starts.

With --wait, the command returns when all traffic uses the new key. "clustermesh
encryption status" shows which nodes have not switched.`,
		Example: `  clustermesh encryption rotate
  clustermesh encryption rotate --node east/node1 --wait=1m`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := e.Client(cmd)
			if err != nil {
				return err
			}
			defer c.Close()
			return rotateKeys(cmd.Context(), e, c, wait, timeout)
		},
	}
	cli.WaitAndTimeoutFlags(cmd, &wait, &timeout, "the old key is removed")
	return cmd
}

func rotateKeys(ctx context.Context, e *cli.Env, c *api.Client, wait bool, timeout time.Duration) error {
	begun, err := c.Rotate(ctx)
	if err != nil {
		return err
	}
	p := e.Printer()
	if begun.Joined {
		p.Printf("a key rotation is already in progress; the new key is %s\n", begun.Key)
	} else {
		p.Printf("the new key is %s\n", begun.Key)
	}
	if !wait {
		return nil
	}
	if err := waitRotated(ctx, c, begun.Key, timeout); err != nil {
		return err
	}
	p.Printf("all traffic uses the new key, and the old key was removed\n")
	return nil
}

// waitRotated polls until the rotation to a key is complete.
func waitRotated(ctx context.Context, c *api.Client, key identity.WireGuardKey, timeout time.Duration) error {
	bounded, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	last := "the agent did not respond"
	for {
		s, err := c.Encryption(bounded)
		switch {
		case bounded.Err() != nil:
		case err != nil:
			return err
		default:
			last = rotationPending(s, key)
			if last == "" {
				return nil
			}
		}
		select {
		case <-time.After(rotatePollInterval):
		case <-bounded.Done():
			if ctx.Err() != nil {
				return &cli.ExitError{Code: cli.ExitInterrupted, Err: errors.New("interrupted while waiting; the key rotation continues")}
			}
			return fmt.Errorf("not finished within %s: %s; the rotation continues", render.Duration(timeout), last)
		}
	}
}

// rotationPending describes why a rotation is pending, or returns "" if it is complete.
func rotationPending(s *api.Encryption, key identity.WireGuardKey) string {
	switch {
	case s.Rotation != nil && len(s.Rotation.Waiting) > 0:
		w := s.Rotation.Waiting[0]
		return fmt.Sprintf("waiting for %s/%s: %s", w.Cluster, w.Node, w.Why)
	case s.Rotation != nil:
		return stepText(s.Rotation)
	case len(s.Devices) != 1:
		return cmp.Or(strings.Join(s.Problems, "; "), fmt.Sprintf("%d devices still exist", len(s.Devices)))
	case s.Devices[0].Key != key:
		return "a different key is now in use: " + s.Devices[0].Key.String()
	}
	for _, n := range s.Nodes {
		if n.Mode == identity.TunnelWireGuard && n.Slot != s.Devices[0].Slot {
			return fmt.Sprintf("the tunnel to %s/%s does not use the new key", n.Cluster, n.Node)
		}
	}
	return ""
}
