// Package manifests has what the commands that apply, delete or try manifests share: their flags,
// the order of their requests, and their output.
package manifests

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/phrase"
	"causeway/k8s/manifest"
	"causeway/k8s/manifestfile"
)

// Files holds the values of -f and -n.
type Files struct {
	// Parts selects the kinds that the command takes.
	Parts     manifest.Parts
	Paths     []string
	Namespace string

	// applying is as in [manifest.Options].
	applying bool
	// set is kept, because stdin cannot be read again for the next context.
	set *manifest.Set
}

// AddFlags adds -f and -n to a command.
func (f *Files) AddFlags(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringArrayVarP(&f.Paths, "filename", "f", nil, "manifest `FILE`, a directory, or - for stdin (repeatable)")
	flags.StringVarP(&f.Namespace, "namespace", "n", "", "`NAMESPACE` for objects that specify none (default \"default\")")
}

// Read reads and validates all files, and warns of what it skips.
func (f *Files) Read(ctx context.Context, e *cli.Env) (*manifest.Set, error) {
	if f.set != nil {
		return f.set, nil
	}
	if len(f.Paths) == 0 {
		return nil, cli.UsageError("no manifest specified: use -f FILE, or -f - for stdin")
	}

	set, err := cli.Work(ctx, &e.Console, func(progress func(string)) (*manifest.Set, error) {
		in, err := manifestfile.Read(ctx, f.Paths, manifestfile.Options{Stdin: e.Stdin(), Progress: progress})
		if err != nil {
			return nil, err
		}
		if err := in.Err(); err != nil {
			return nil, err
		}
		return manifest.Parse(in.Items, manifest.Options{Parts: f.Parts, Namespace: f.Namespace, Applying: f.applying})
	})
	if err != nil {
		return nil, err
	}

	warnOfSkipped(e, set)
	if len(set.Objects) == 0 {
		return nil, fmt.Errorf("the input has none of the kinds that this command takes: %s",
			strings.Join(manifest.KindsOf(f.Parts), ", "))
	}

	f.set = set
	return set, nil
}

// maxNamed limits the places that a warning lists.
const maxNamed = 5

func warnOfSkipped(e *cli.Env, set *manifest.Set) {
	var unused, others []string
	for _, o := range set.Skipped {
		switch {
		case o.Why != "":
			e.Warnf("skipped %s: %s", render.Printable(o.ID.String()), o.Why)
		case o.Parts != 0:
			others = append(others, o.Kind)
		default:
			unused = append(unused, qualifiedKind(o))
		}
	}

	if unused != nil {
		e.Warnf("skipped kinds that Causeway does not use without Kubernetes: %s", countEach(unused))
	}
	if others != nil {
		e.Warnf(`skipped kinds that need "clustermesh apply" or "clustermesh delete": %s`, countEach(others))
	}
	if set.Ignored != nil {
		e.Warnf("skipped documents that are not Kubernetes objects: %s",
			render.Printable(strings.Join(phrase.Shorten(set.Ignored, maxNamed, "and %d more"), ", ")))
	}
}

// qualifiedKind tells another API's Gateway or Service from ours.
func qualifiedKind(o *manifest.Object) string {
	if group, _, _ := strings.Cut(o.APIVersion, "/"); strings.Contains(group, ".") && !strings.HasSuffix(group, ".k8s.io") {
		return o.Kind + "." + group
	}
	return o.Kind
}

// countEach returns a text such as "Deployment (2), Job".
func countEach(kinds []string) string {
	counts := map[string]int{}
	for _, kind := range kinds {
		counts[kind]++
	}

	slices.Sort(kinds)
	kinds = slices.Compact(kinds)
	for i, kind := range kinds {
		if counts[kind] > 1 {
			kinds[i] = fmt.Sprintf("%s (%d)", kind, counts[kind])
		}
	}
	return render.Printable(strings.Join(kinds, ", "))
}
