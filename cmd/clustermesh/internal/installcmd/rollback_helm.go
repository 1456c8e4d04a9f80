package installcmd

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/internal/version"
	"causeway/k8s/install/progress"
	"causeway/k8s/rollback"
)

// helmRelease runs the user's Helm, which knows the release's storage and apply method.
type helmRelease struct {
	kube cli.KubeFlags
	name string
}

// run runs a command for the release, and decodes its output unless out is nil.
func (h helmRelease) run(ctx context.Context, out any, command string, operands ...string) error {
	args := append(strings.Fields(command), "--namespace="+h.kube.Namespace, "--kube-context="+h.kube.Context)
	if h.kube.Kubeconfig != "" {
		args = append(args, "--kubeconfig="+h.kube.Kubeconfig)
	}
	if out != nil {
		args = append(args, "--output=json")
	}
	cmd := exec.CommandContext(ctx, "helm", append(append(args, "--", h.name), operands...)...)
	// A Helm that is killed leaves its revision pending.
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.WaitDelay = 10 * time.Second
	var problems bytes.Buffer
	cmd.Stderr = &problems
	text, err := cmd.Output()
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil && problems.Len() > 0:
		return fmt.Errorf("helm %s %s: %s", args[0], h.name, bytes.TrimSpace(problems.Bytes()))
	case err == nil && out != nil:
		err = json.Unmarshal(text, out)
	}
	if err != nil {
		return fmt.Errorf("helm %s %s: %w", args[0], h.name, err)
	}
	return nil
}

// plan finds the revision to return to, and the values that have changed since.
func (h helmRelease) plan(ctx context.Context, p *rollbackPlan) error {
	const manual = "apply the chart and values of " + version.Previous + " with the tool that manages the release"
	var history []rollback.Revision
	if err := h.run(ctx, &history, "history"); err != nil {
		return fmt.Errorf("%w; %s", err, manual)
	}
	revision, found := rollback.LastRevision(history)
	if !found {
		return fmt.Errorf("the history of the Helm release %s has no revision of %s: %s", h.name, version.Previous, manual)
	}
	var before, now, givenBefore, givenNow rollback.Object
	then := fmt.Sprint(" --revision=", revision.Number)
	for flags, values := range map[string]*rollback.Object{
		" --all" + then: &before, " --all": &now, then: &givenBefore, "": &givenNow,
	} {
		if err := h.run(ctx, values, "get values"+flags); err != nil {
			return err
		}
	}
	p.Image, _ = before["image"].(string)
	if p.Image == "" {
		return fmt.Errorf("the Helm release %s is of a chart that only includes Causeway's: %s", h.name, manual)
	}
	p.Revision = revision.Number
	p.Losses.CheckValues(before, now, givenBefore, givenNow)
	return nil
}

func (h helmRelease) rollBack(ctx context.Context, revision int, timeout time.Duration, report func(progress.Step)) error {
	number := strconv.Itoa(revision)
	report(progress.Step{Object: "Helm release " + h.name, Did: progress.Waiting, Text: "returning to revision " + number})
	// FinishRollback waits, and explains why a pod is not ready.
	return h.run(ctx, nil, "rollback --timeout="+timeout.String(), number)
}
