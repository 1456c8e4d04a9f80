package gitops

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"causeway/internal/cilium"
	"causeway/k8s/migrate/internal/lazy"
	"causeway/k8s/migrate/internal/placeholder"
)

// This file has kustomize apply an overlay's patches and replacements. It gets a copy
// of the objects, and a kustomization in which everything is inline, so it has
// nothing to fetch and no plugin to run.

// indexAnnotation identifies an object in kustomize's output. It never reaches a cluster, so
// it is not among the annotations in our domain.
const indexAnnotation = "migrate-check-index"

// changesValues matches a patch that could change a release's values or variables.
var changesValues = lazy.Regexp(`(?i)values|chart|postRenderers|postBuild|parameters|\bset\b|/path|\bpath[:=]|components|\$patch`)

type patch struct {
	node
	target tree
}

// patch applies all that changes objects in an overlay. If that fails, it marks those
// that would have been changed.
func (k overlay) patch(objects []*object) []*object {
	var selected, problems []*object
	if annotations := k.spec.Get("commonAnnotations"); relevant().MatchString(annotations.Text()) {
		problems = append(problems, k.file.newProblem(k.commandFor(objects), "%s: the check does not add commonAnnotations", annotations.Source()))
	}

	var inline []any
	for _, p := range k.patches(objects) {
		targets := k.targets(p, objects)
		if len(targets) == 0 && p.changesCilium() {
			problems = append(problems, k.file.newProblem(k.commandFor(objects),
				"%s: it patches Cilium in an object that is not in the input", p.Source()))
		}
		if slices.ContainsFunc(targets, p.matters) {
			inline = append(inline, p.inline(targets, objects))
			selected = append(selected, targets...)
		}
	}

	replacements := k.replacements(objects)
	if replacements != nil {
		selected = objects
	}
	if k.dry || selected == nil {
		return slices.Concat(objects, problems)
	}

	output, err := k.build(objects, selected, tree{"patches": inline, "replacements": replacements})
	if err != nil {
		why := "its patches were not applied: " + err.Error()
		k.taint(selected, k.spec, why)
		// A patch can also make an object matter.
		if strings.Contains(node{Data: inline}.Text(), "cilium.io/") {
			problems = append(problems, k.file.newProblem(k.commandFor(objects), "%s: %s", k.spec.Source(), why))
		}
		return slices.Concat(objects, problems)
	}
	return slices.Concat(k.update(objects, selected, output), problems)
}

// taint records that objects are not what the cluster gets. That is a problem once one of them is used.
func (k overlay) taint(objects []*object, cause node, why string) {
	problem := &Problem{Text: cause.Source() + ": " + why, Command: k.commandFor(objects)}
	for _, o := range objects {
		if o.Data != nil {
			o.problem = cmp.Or(o.problem, problem)
		}
	}
}

func (k overlay) commandFor(objects []*object) string {
	if strings.HasPrefix(k.command, "kubectl") && slices.ContainsFunc(objects, func(o *object) bool { return o.chart != nil }) {
		return k.command + " --enable-helm"
	}
	return k.command
}

// patches returns each document of each patch. One that cannot be read has no Data.
func (k overlay) patches(objects []*object) (all []patch) {
	for _, field := range []string{"patchesStrategicMerge", "patches", "patchesJson6902"} {
		for _, entry := range k.spec.Get(field).Items() {
			text := entry.Get("patch")
			path := entry.Get("path")
			switch {
			case entry.Fields() != nil:
			case strings.Contains(entry.Text(), ":"):
				text = entry
			default:
				path = entry
			}

			docs := text.Embedded()
			if f := k.openOrTemplate(beside(k.dir, path.Text())); f != nil {
				k.reached[f] = true
				docs = f.docs
			} else if docs == nil {
				docs = []node{{Data: fmt.Errorf("the patch %s does not exist", path.Text()), source: entry.Source()}}
			}

			for _, doc := range docs {
				p := patch{node: doc, target: entry.Get("target").Fields()}
				err := doc.Err()
				if err == nil && placeholder.IsStatement(doc.Text()) {
					err = errors.New("the patch is a template that must be rendered first")
				}
				if err != nil {
					p.Data = nil
					k.taint(k.targets(p, objects), doc, err.Error())
					continue
				}
				all = append(all, p)
			}
		}
	}
	return all
}

// selector returns a field of the patch's target, or of the patch itself.
func (p patch) selector(field, path string) string {
	if p.target != nil {
		return node{Data: p.target}.Get(field).Text()
	}
	return regexp.QuoteMeta(p.Get(path).Text())
}

func matchesPattern(pattern, text string) bool {
	matches, err := regexp.MatchString("^(?:"+pattern+")$", text)
	return pattern == "" || matches || err != nil || placeholder.In(pattern+text)
}

// targets returns the objects that a patch may select. Their labels are left to kustomize.
func (k overlay) targets(p patch, objects []*object) (targets []*object) {
	kind := p.selector("kind", "kind")
	name := p.selector("name", "metadata.name")
	namespace := p.selector("namespace", "metadata.namespace")

	for _, o := range objects {
		own := o.Get("metadata.namespace").Text()
		inNamespace := own == "" || matchesPattern(namespace, own) || matchesPattern(namespace, o.effectiveNamespace())
		byLabels := p.target["labelSelector"] != nil || p.target["annotationSelector"] != nil
		byNewName := name != regexp.QuoteMeta(o.name()) && strings.Contains(name, o.name())

		switch {
		case o.chart != nil:
			if isCiliumChart(o.chart.Get("name").Text()) && p.changesRendering(kind, name) {
				k.taint([]*object{o}, p.node, "it patches the output of Cilium's chart, which the check does not fetch")
			}
		case o.kind() == "" || !matchesPattern(kind, o.kind()):
		case o.relabeled && (byLabels || byNewName) && p.matters(o):
			k.taint([]*object{o}, p.node, "it selects by a name or labels that another kustomization sets")
		case inNamespace && matchesPattern(name, o.name()):
			targets = append(targets, o)
		}
	}
	return targets
}

var changesAgent = lazy.Regexp(`\b(args|env|command|image)\b`)

// changesRendering reports whether a patch could change the settings in the chart's output.
func (p patch) changesRendering(kind, name string) bool {
	config := matchesPattern(kind, "ConfigMap") && matchesPattern(name, cilium.ConfigName)
	agent := matchesPattern(kind, "DaemonSet") && matchesPattern(name, "cilium")
	return config || (agent && (p.Data == nil || changesAgent().MatchString(p.Text())))
}

// changesCilium reports whether a patch has Cilium's values or settings.
func (p patch) changesCilium() bool {
	kind := p.selector("kind", "kind")
	name := p.selector("name", "metadata.name")
	if name != "" && p.changesRendering(kind, name) {
		return true
	}
	return typicalText().MatchString(p.Text()) || (strings.Contains(name, "cilium") && changesValues().MatchString(p.Text()))
}

// matters reports whether patching an object could change a verdict.
func (p patch) matters(o *object) bool {
	switch o.kind() {
	case "ConfigMap", "Secret", "Service", "Gateway", "Ingress":
		return true
	case "Kustomization", "HelmRelease", "OCIRepository", "Application", "ApplicationSet":
		return changesValues().MatchString(p.Text()) || strings.Contains(p.Text(), "ref") || o.kind() == "OCIRepository"
	}
	return o.isRelevant() || relevant().MatchString(p.Text())
}

// inline returns the patch as an entry of patches.
func (p patch) inline(targets, objects []*object) tree {
	var indexes []string
	for _, o := range targets {
		indexes = append(indexes, strconv.Itoa(slices.Index(objects, o)))
	}

	// The indexes stand for the kind, the name and the namespace.
	target := tree{"annotationSelector": indexAnnotation + " in (" + strings.Join(indexes, ",") + ")"}
	for _, field := range []string{"group", "version", "labelSelector"} {
		if p.target[field] != nil {
			target[field] = p.target[field]
		}
	}
	if own, _ := p.target["annotationSelector"].(string); own != "" {
		target["annotationSelector"] = fmt.Sprint(target["annotationSelector"], ",", own)
	}

	text, _ := json.Marshal(p.Data) // It came from JSON.
	return tree{"patch": string(text), "target": target}
}

// replacements returns those of the overlay, if it has an object that matters.
func (k overlay) replacements(objects []*object) (all []any) {
	for _, entry := range k.spec.Get("replacements").Items() {
		items := []node{entry}
		if path := entry.Get("path"); path.Data != nil {
			f := k.open(beside(k.dir, path.Text()))
			if f == nil || len(f.docs) != 1 || f.docs[0].Err() != nil {
				k.taint(objects, entry, "the replacements in "+path.Text()+" cannot be read")
				continue
			}
			k.reached[f] = true
			items = f.docs[0].Items()
		}

		for _, item := range items {
			if item.Get("path").Data == nil {
				all = append(all, item.Data)
			}
			if strings.Contains(item.Get("targets").Text(), cilium.ConfigName) {
				k.taint(objects, entry, "it replaces a field of "+cilium.ConfigName)
			}
		}
	}

	if all == nil || !slices.ContainsFunc(objects, (*object).isRelevant) {
		return nil
	}
	return all
}

// build returns the selected objects after the changes, by their indexes.
func (k overlay) build(objects, selected []*object, changes tree) (map[int]tree, error) {
	var resources bytes.Buffer
	for i, o := range objects {
		fields, _ := clone(o.Data).(tree)
		metadata, ok := fields["metadata"].(tree)
		if !ok || !slices.Contains(selected, o) {
			continue
		}

		annotations, _ := metadata["annotations"].(tree)
		metadata["annotations"] = merged(annotations, tree{indexAnnotation: strconv.Itoa(i)})
		text, _ := json.Marshal(fields) // It came from JSON.
		fmt.Fprintf(&resources, "---\n%s\n", text)
	}

	changes["resources"] = []string{"objects.yaml"}
	kustomization, _ := json.Marshal(changes)
	key := string(kustomization) + resources.String()
	result, done := k.patched[key]
	if !done {
		result.output, result.err = runKustomize(k.ctx, kustomization, resources.Bytes())
		k.patched[key] = result
	}

	output := map[int]tree{}
	for _, n := range parse("", 1, result.output) {
		annotations := n.Get("metadata.annotations")
		i, err := strconv.Atoi(annotations.Key(indexAnnotation).Text())
		if err != nil {
			return nil, errors.New("a patch replaces all annotations")
		}
		delete(annotations.Fields(), indexAnnotation)
		output[i] = n.Fields()
	}
	return output, result.err
}

// update replaces the selected objects by kustomize's output, which lacks the deleted ones.
func (k overlay) update(objects, selected []*object, output map[int]tree) (all []*object) {
	for i, o := range objects {
		fields, exists := output[i]
		switch {
		case o.Get("metadata").Fields() == nil || !slices.Contains(selected, o):
		case !exists:
			continue
		default:
			o.node = o.patchedTo(fields, k.file.path)
		}
		all = append(all, o)
	}
	return all
}

type patchResult struct {
	output string
	err    error
}

// runKustomize builds a kustomization whose only resource is objects.yaml.
func runKustomize(ctx context.Context, kustomization, objects []byte) (string, error) {
	dir, err := os.MkdirTemp("", "causeway-check-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)
	if err := errors.Join(
		os.WriteFile(filepath.Join(dir, "kustomization.yaml"), kustomization, 0o600),
		os.WriteFile(filepath.Join(dir, "objects.yaml"), objects, 0o600),
	); err != nil {
		return "", err
	}

	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "kubectl", "kustomize", dir)
	// Some wrappers of kubectl ask the current cluster for its version.
	cmd.Env = append(os.Environ(), "KUBECONFIG="+os.DevNull)
	output, err := cmd.Output()
	if errors.Is(err, exec.ErrNotFound) {
		return "", errors.New("that needs kubectl: install it")
	}
	if err != nil {
		// Its message can quote an object, which may be a Secret.
		return "", errors.New("kubectl kustomize has failed")
	}
	return string(output), nil
}
