package gitops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"causeway/internal/yamlfile"
	"causeway/k8s/migrate/internal/lazy"
	"causeway/k8s/migrate/internal/placeholder"
	"causeway/k8s/migrate/internal/settings"
)

// relevant matches the text of the documents that could change a verdict. A directory
// may hold any YAML, so there only these are problems if they cannot be read.
var relevant = lazy.Regexp(`cilium\.io/|io\.cilium/|NetworkPolicy|\bcilium-config\b|` +
	`(chart|chartName|name)"?[:=] *["']?(cilium/|rke2-)?cilium(["',}\s]|$)|\b` + settings.Typical + `"?[:=]`)

const stdinName = "stdin"

type loader struct {
	Options
	// ctx is that of Find.
	ctx context.Context
	// inputs has the files of the paths, in order, and dirs the paths that are directories.
	inputs []*file
	dirs   []string
	// files has those that were read by their absolute paths, also outside of the inputs.
	files map[string]*file
	// links has the real places of the links to directories that were followed.
	links map[string]bool
	// named has the values that the user has named, and that no release refers to.
	named []*object
	// patched caches the output of kustomize by its input.
	patched map[string]patchResult
}

type file struct {
	path, text string
	// named is unset if the file was only found in a directory.
	named bool
	// consumed is set once something has read it as values or as a patch.
	consumed bool
	// declares is set if it has a release of Cilium.
	declares bool
	// script is set if it is no YAML or JSON.
	script bool
	docs   []node
	// found caches commands.
	found *commands
}

func newLoader(ctx context.Context, o Options) *loader {
	return &loader{Options: o, ctx: ctx, files: map[string]*file{}, links: map[string]bool{}, patched: map[string]patchResult{}}
}

func (l *loader) progress(format string, args ...any) {
	if l.Progress != nil {
		l.Progress(fmt.Sprintf(format, args...))
	}
}

var (
	manifestName = lazy.Regexp(`(?i)\.(ya?ml|json)$|\.ya?ml\.\w+$|\.(j2|jinja2?|tpl|tftpl|tmpl|gotmpl|template)$|^Kustomization$`)
	scriptName   = lazy.Regexp(`(?i)\.(sh|bash|zsh|ps1|tf|tofu|hcl|mk|just|py|ts|js|go|nix|cue|jsonnet|libsonnet|bicep)(\.\w+)?$|` +
		`^(makefile|justfile|vagrantfile|tiltfile)$`)
	backupName = lazy.Regexp(`(?i)\.(bak|old|orig|swp|disabled|md)$`)
	// pipelineName matches the hidden files and directories with commands that may install Cilium.
	pipelineName = lazy.Regexp(`^\.(github|gitlab|gitea|forgejo|circleci|woodpecker|drone|taskfiles)\b`)
)

func (l *loader) addPath(path string) error {
	if path == "-" {
		data, err := yamlfile.ReadAll(l.Stdin, stdinName, yamlfile.Large.Bytes)
		f := newFile(stdinName, data)
		f.named = true
		// A pipe may have several files, in Helm's order.
		for i := range f.docs {
			f.docs[i].earlier = nil
		}

		l.inputs = append(l.inputs, f)
		return err
	}

	if info, err := os.Stat(path); err != nil || !info.IsDir() {
		f, err := l.read(path)
		if err == nil {
			f.named = true
			l.inputs = append(l.inputs, f)
		}
		return err
	}

	l.dirs = append(l.dirs, filepath.Clean(path))
	return l.addDirectory(path)
}

func (l *loader) addDirectory(path string) error {
	// The separator makes the walk follow a link to a directory.
	root := path + string(filepath.Separator)
	return filepath.WalkDir(root, func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil || name == root:
			return err
		case isIgnored(entry.Name()) && entry.IsDir():
			return filepath.SkipDir
		case isIgnored(entry.Name()):
			return nil
		case entry.Type() == fs.ModeSymlink && !isFile(name):
			return l.addLink(name)
		case !isFile(name):
			return nil
		case !manifestName().MatchString(entry.Name()) && !scriptName().MatchString(entry.Name()) && !hasShebang(name):
			return nil
		}

		f, err := l.read(name)
		if err == nil && !slices.Contains(l.inputs, f) {
			l.inputs = append(l.inputs, f)
		}
		return err
	})
}

// addLink takes a link that leads to no file. To end loops, it follows each link once,
// and none to a directory that the link is in.
func (l *loader) addLink(path string) error {
	target, err := filepath.EvalSymlinks(absolute(path))
	if err != nil && manifestName().MatchString(path) {
		broken := node{Data: errors.New("it links to a file that does not exist"), source: path}
		l.inputs = append(l.inputs, &file{path: path, docs: []node{broken}})
	}
	if err != nil || !isDir(target) {
		return nil
	}

	parent, err := filepath.EvalSymlinks(absolute(filepath.Dir(path)))
	place := filepath.Join(parent, filepath.Base(path))
	if err != nil || l.links[place] || contains(target, parent) {
		return err
	}

	l.links[place] = true
	return l.addDirectory(path)
}

func isIgnored(name string) bool {
	hidden := strings.HasPrefix(name, ".") && !pipelineName().MatchString(name)
	return hidden || name == "node_modules" || backupName().MatchString(name)
}

// hasShebang finds the scripts whose names have no extension.
func hasShebang(path string) bool {
	if filepath.Ext(path) != "" {
		return false
	}
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()

	start := make([]byte, len("#!"))
	_, err = io.ReadFull(f, start)
	return err == nil && string(start) == "#!"
}

func isFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular()
}

func isDir(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

func absolute(path string) string {
	abs, err := filepath.Abs(path)
	if err != nil {
		return path
	}
	return abs
}

func (l *loader) read(path string) (*file, error) {
	key := absolute(path)
	if l.files[key] == nil {
		l.progress("reading %s", path)
		data, err := yamlfile.ReadFile(path, yamlfile.Large.Bytes)
		if err = cmp.Or(l.ctx.Err(), err); err != nil {
			return nil, err
		}
		l.files[key] = newFile(filepath.Clean(path), data)
	}
	return l.files[key], nil
}

func newFile(path string, data []byte) *file {
	name := filepath.Base(path)
	f := &file{path: path, text: yamlfile.Text(data)}
	f.script = strings.HasPrefix(f.text, "#!/") || (scriptName().MatchString(name) && !strings.Contains(name, ".yaml"))
	if f.script {
		return f
	}

	// "helm get values" prints a heading.
	for _, heading := range []string{"USER-SUPPLIED VALUES:\n", "COMPUTED VALUES:\n"} {
		f.text = strings.Replace(f.text, heading, "\n", 1)
	}
	f.docs = parse(path, 1, f.text)
	return f
}

// open returns a file that another one refers to, or nil.
func (l *loader) open(path string) *file {
	if !isFile(path) {
		return nil
	}
	f, _ := l.read(path) // The caller reports it as missing.
	return f
}

// beside returns a path that is relative to a directory, or "" if there is no directory.
func beside(dir, path string) string {
	if dir == "" || path == "" || placeholder.In(path) {
		return ""
	}
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(dir, path)
}

// dir returns "" for stdin.
func (f *file) dir() string {
	if f.path == stdinName {
		return ""
	}
	return filepath.Dir(f.path)
}

// repositoryRoots returns the directories that a path in a repository could be relative
// to. The first is the root of the referring file's repository, if isGit is set.
func (l *loader) repositoryRoots(from *file, path string) (roots []string, isGit bool) {
	deep := strings.Contains(filepath.ToSlash(filepath.Clean(path)), "/")
	inInput := func(dir string) bool {
		return slices.ContainsFunc(l.dirs, func(input string) bool { return contains(input, dir) })
	}

	for dir := from.dir(); dir != ""; dir = filepath.Join(dir, "..") {
		if _, err := os.Stat(filepath.Join(dir, ".git")); err == nil {
			return append([]string{dir}, l.dirs...), true
		}
		// A short path could match anything outside of the input.
		if deep || inInput(dir) || dir == from.dir() {
			roots = append(roots, dir)
		}
		if absolute(dir) == absolute(filepath.Join(dir, "..")) {
			break
		}
	}
	return append(roots, l.dirs...), false
}

// inRepository returns the file or directory at a path from a repository's root. It
// returns "" if there is none, or if the root is ambiguous.
func (l *loader) inRepository(from *file, path string) string {
	if placeholder.In(path) || !filepath.IsLocal(strings.TrimPrefix(path, "/")) {
		return ""
	}

	found := ""
	roots, isGit := l.repositoryRoots(from, path)
	for i, root := range roots {
		candidate := filepath.Join(root, path)
		switch {
		case !isFile(candidate) && !isDir(candidate):
		case isGit && i == 0:
			return candidate
		case found != "" && absolute(found) != absolute(candidate):
			return ""
		default:
			found = cmp.Or(found, candidate)
		}
	}
	return found
}

// contains reports whether a path is a directory or below it.
func contains(dir, path string) bool {
	rel, err := filepath.Rel(absolute(dir), absolute(path))
	return err == nil && filepath.IsLocal(rel)
}

// An object is a document as one cluster gets it. Without Data, it stands for a problem or a note.
type object struct {
	node
	file  *file
	named bool
	// namespace is the one that a kustomization has set.
	namespace string
	// route has the components of the paths that led to the object, outermost first.
	route []string
	// deployedBy has the places of the objects on that route.
	deployedBy []string
	// deployer is the Flux Kustomization that applies it.
	deployer *object
	// entries has the files from which a ConfigMap or a Secret was generated, by key.
	entries map[string]*file
	// chart is the entry of helmCharts that it stands for.
	chart *node
	// relabeled is set if a kustomization has changed its name or labels.
	relabeled bool
	// holdsValues is set once it was read as a release's values.
	holdsValues bool

	// doubtful is set for a file that may be Cilium's values, or another chart's.
	doubtful bool

	// problem says why it is not what the cluster gets.
	problem *Problem
	note    string
}

func (o *object) kind() string { return settings.Text(o.Fields()["kind"]) }

func (o *object) name() string {
	metadata, _ := o.Fields()["metadata"].(tree)
	return settings.Text(metadata["name"])
}

func (o *object) effectiveNamespace() string {
	return cmp.Or(o.namespace, o.Get("metadata.namespace").Text())
}

func (o *object) String() string { return strings.TrimSpace(o.kind() + " " + o.name()) }

// inGroup also accepts an object without an apiVersion.
func (o *object) inGroup(group string) bool {
	version := o.Get("apiVersion").Text()
	return version == "" || strings.HasPrefix(version, group+"/")
}

func (o *object) isRelevant() bool { return relevant().MatchString(o.Text()) }

func (f *file) newObject(n node) *object {
	return &object{node: n, file: f, named: f.named, route: strings.Split(filepath.ToSlash(f.path), "/")}
}

func (f *file) newProblem(command, format string, args ...any) *object {
	o := f.newObject(node{})
	o.problem = &Problem{Text: fmt.Sprintf(format, args...), Command: command}
	return o
}

func (f *file) newNote(format string, args ...any) *object {
	o := f.newObject(node{})
	o.note = fmt.Sprintf(format, args...)
	return o
}

// objects returns the documents of a file, the items of its lists, and the manifests
// that are embedded in them.
func (l *loader) objects(f *file) (all []*object) {
	if f.script {
		return []*object{f.newObject(node{})}
	}

	chart := l.chartOfTemplate(f)
	if chart != "" && !f.named && (l.isCiliumsOwnChart(chart) || !relevant().MatchString(f.text)) {
		return nil // Like a remote chart, it adds objects that the check does not see.
	}
	for _, n := range f.docs {
		all = append(all, f.unpack(n)...)
	}

	// An empty pipe mostly means that the command before it has failed.
	if all == nil && f.named {
		return []*object{f.newProblem("", "%s: it has no Kubernetes objects or Helm values", f.path)}
	}
	return all
}

var embeddedKind = lazy.Regexp(`(?m)^kind: *\w`)

func (f *file) unpack(n node) (all []*object) {
	_, isList := n.Data.([]any)
	itemKind, isListKind := strings.CutSuffix(n.Get("kind").Text(), "List")

	switch {
	case n.Err() != nil:
		return []*object{f.malformed(n)}
	case placeholder.First(n.Get("kind").Text()) == placeholder.Encrypted && n.Get("spec").Data != nil:
		return []*object{f.newProblem("", "%s: its kind is encrypted, so it may be a policy or a release: decrypt it", n.Source())}
	case isListKind && n.Get("items").Data != nil:
		n = n.Get("items")
		fallthrough
	case isList:
		for _, item := range n.Items() {
			// In the API server's responses, only the list has a kind.
			if fields := item.Fields(); fields != nil && fields["kind"] == nil && itemKind != "" {
				fields["kind"] = itemKind
			}
			all = append(all, f.unpack(item)...)
		}
		return all
	case n.Data == nil && f.named && len(f.docs) == 1:
		n.Data = tree{} // "helm get values" prints null for a release without values.
	case n.Fields() == nil:
		return nil
	}

	// Talos and Cluster API keep manifests in strings.
	all = []*object{f.newObject(n)}
	holders := n.Get("cluster.inlineManifests").Items()
	for i, manifest := range holders {
		holders[i] = manifest.Get("contents")
	}
	for _, key := range slices.Concat(n.Get("data").Keys(), n.Get("stringData").Keys()) {
		holders = append(holders, all[0].entry(key))
	}
	for _, holder := range holders {
		if text := holder.Text(); embeddedKind().MatchString(text) && relevant().MatchString(text) {
			for _, inner := range holder.Embedded() {
				all = append(all, f.unpack(inner)...)
			}
		}
	}
	return all
}

func (f *file) malformed(n node) *object {
	mayMatter := f.named || n.doc == nil || relevant().MatchString(n.doc.text) || inCiliumFolder(f.path)

	switch {
	case !mayMatter:
		return f.newNote("%s was skipped: %v", n.Source(), n.Err())
	case f.commands().installs != nil && !embeddedKind().MatchString(f.text):
		return f.newProblem(helmGetValues, "%s: %s", f.path, scriptAdvice)
	case n.doc != nil && placeholder.In(n.doc.text):
		return f.newProblem(helmGetValues, "%s: it is a template that must be rendered first", n.Source())
	}
	return f.newProblem("", "%s: %v", n.Source(), n.Err())
}

// inCiliumFolder looks only at the end of a path, since a whole repository may be
// named after Cilium.
func inCiliumFolder(path string) bool {
	parts := strings.Split(filepath.ToSlash(path), "/")
	return strings.Contains(strings.Join(parts[max(0, len(parts)-2):], "/"), "cilium")
}
