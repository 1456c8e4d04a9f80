package migrate

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/version"

	"causeway/internal/yamlfile"
	"causeway/k8s/manifestfile"
	"causeway/k8s/migrate/internal/settings"
	"causeway/k8s/precheck"
	"causeway/lb/routing"
)

const (
	works, differs, closed = precheck.Works, precheck.Differs, precheck.Closed
	exposed, blocked       = precheck.Exposed, precheck.Blocked
	unknown                = precheck.Unknown
)

// Options has what the input may not tell.
type Options struct {
	// Namespace is Cilium's in a cluster, and the default for objects in files.
	Namespace string
	// CiliumVersion overrides the version of the image or chart.
	CiliumVersion string
	// UnsupportedNode, if set, returns why a node gets no agent, or "".
	UnsupportedNode func(*corev1.Node) string

	// The other options are for files. Set has the arguments of Helm's --set, and
	// Variables the values of ${NAME}.
	Set       []string
	Variables map[string]string
	// AssumeDefaults accepts input without Cilium's settings, or without optional values.
	AssumeDefaults bool
}

// check is the state of one run.
type check struct {
	Report
	options Options
	objects map[routing.ID]*object
	// variants has the objects with the ID of another one.
	variants []*object
	dummies  dummyValues
	// unread is set if some files that could hold settings were not read.
	fromFiles, unread bool
	// inputNotes are those about the files, and settingsCommand prints the settings in effect.
	inputNotes      []string
	settingsCommand string

	// Cilium's configuration. A version is nil if it is unknown.
	cilium                settings.Settings
	hasValues, hasConfig  bool
	version, chartVersion *version.Version
	agentImage            string
	nodes                 []corev1.Node
	// onSomeNodes has the features that a CiliumNodeConfig enables.
	onSomeNodes []string
	// mesh is the evidence of ClusterMesh, and peers has its clusters' node addresses.
	mesh  subject
	peers map[string][]string

	// What the objects need of Causeway's values.
	needsGateway, needsInspection, needsEncryption bool
	hasL7Policy, hasEnvoyPolicy                    bool
	// failed has the Errors.
	failed      map[string]bool
	addressPool []string
}

type object struct {
	manifestfile.Item `json:"-"`
	Metadata          metav1.ObjectMeta
	Spec              json.RawMessage
	// These are those of a [gitops.Object].
	places             func(path string) string
	render, deployedBy string
}

// locate returns the place of a field.
func (o *object) locate(path string) string {
	if o.places == nil || path == "" {
		return o.Source
	}
	return o.places(path)
}

func (o *object) id() routing.ID {
	return routing.ID{Kind: o.Kind, Namespace: o.Metadata.Namespace, Name: o.Metadata.Name}
}

func (o *object) subject() subject { return subject{name: o.id().String(), source: o.Source} }

func newCheck(o Options) (*check, error) {
	c := &check{options: o, objects: map[routing.ID]*object{}, failed: map[string]bool{}, peers: map[string][]string{}}
	c.Alongside = &Plan{Files: map[string]string{}}
	c.Replace = &Plan{Files: map[string]string{}}
	c.version = parseVersion(o.CiliumVersion)
	if c.version == nil && o.CiliumVersion != "" {
		return nil, fmt.Errorf("%.40q is not a version of Cilium, such as 1.18", o.CiliumVersion)
	}
	return c, nil
}

// all returns the objects of some kinds or, without any, of all. They are in order.
func (c *check) all(kinds ...string) (found []*object) {
	for _, o := range slices.Concat(slices.Collect(maps.Values(c.objects)), c.variants) {
		if kinds == nil || slices.Contains(kinds, o.Kind) {
			found = append(found, o)
		}
	}
	slices.SortStableFunc(found, func(a, b *object) int {
		return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Metadata.Namespace, b.Metadata.Namespace),
			cmp.Compare(a.Metadata.Name, b.Metadata.Name))
	})
	return found
}

func (c *check) fail(of subject, problem string) {
	text := strings.Join(slices.DeleteFunc([]string{of.source, of.name, problem}, func(s string) bool { return s == "" }), ": ")
	if !c.failed[text] {
		c.failed[text] = true
		c.Errors = append(c.Errors, text)
	}
}

func (c *check) suggest(flag string) {
	if !slices.Contains(c.Flags, flag) {
		c.Flags = append(c.Flags, flag)
	}
}

// decode reports a malformed object.
func (c *check) decode(o *object, into any) bool {
	err := json.Unmarshal(o.JSON, into)
	if err != nil {
		c.fail(o.subject(), describeMalformed(err))
	}
	return err == nil
}

func describeMalformed(err error) string {
	return "it is malformed: " + yamlfile.Describe(err)
}

func (c *check) both(v precheck.Verdict, of subject, message string) {
	c.Alongside.add(v, of, message)
	c.Replace.add(v, of, message)
}

func (c *check) setting(id string) subject {
	text, source := c.cilium.Describe(id)
	return subject{name: text, source: source}
}

// disabled reports whether a feature is known to be off, so that its objects have no
// effect today.
func (c *check) disabled(id string) bool {
	return (c.hasValues || c.hasConfig) && !c.cilium.On(id) && !slices.Contains(c.onSomeNodes, id)
}

// inUse returns the objects that use a feature of Cilium, unless that is off.
func (c *check) inUse(id string, users []*object) []*object {
	if c.disabled(id) {
		for _, o := range users {
			c.Replace.add(works, o.subject(), "It has no effect today, because of "+c.setting(id).name)
		}
		return nil
	}

	switch {
	case len(users) > 0 || !c.cilium.Changed(id):
	case c.fromFiles:
		c.Replace.add(differs, c.setting(id), "No object in the files uses it. If one in the cluster does, add it or check the cluster")
	default:
		c.Replace.add(works, c.setting(id), "No object uses it")
	}
	return users
}

func (c *check) run() *Report {
	c.readInstallation()
	checkMesh(c)
	checkNodes(c)
	checkSettings(c)
	checkPodNetwork(c)
	checkPolicies(c)
	checkServices(c)
	checkFeatures(c)
	checkGateways(c)
	checkHandover(c)
	checkTested(c)
	c.writeValues()
	c.conclude()
	return &c.Report
}

func (c *check) conclude() {
	c.Unknown = append(c.Unknown, c.cilium.Unknown...)
	slices.Sort(c.Unknown)
	c.Unknown = slices.Compact(c.Unknown)
	c.Errors = append(c.Errors, c.cilium.Errors...)
	for _, name := range c.cilium.Undecided {
		c.suggest("--set " + name + "=VALUE")
	}
	if c.fromFiles && len(c.cilium.Errors) > len(c.cilium.Undecided) {
		c.Pipe = cmp.Or(c.Pipe, c.settingsCommand)
	}

	// The findings and the other notes would be about defaults that may not apply.
	lacksSettings := c.unread || len(c.cilium.Errors) > 0
	if lacksSettings && c.fromFiles {
		c.Notes = c.inputNotes
	}

	for _, p := range []*Plan{c.Alongside, c.Replace} {
		p.conclude()
		if len(c.Errors) == 0 {
			continue
		}

		p.Verdict = unknown
		p.Files = nil
		if lacksSettings {
			p.Findings = nil
			p.Untested = nil
		}
	}

	c.rewrite(c.dummies.restorer())
}
