package precheck

import (
	"encoding/json"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	strictjson "sigs.k8s.io/json"
)

// Item is a document or an item of a list.
type Item struct {
	// Source is "FILE:LINE".
	Source string
	// Kind is empty for a mapping that is no Kubernetes object.
	APIVersion, Kind string
	JSON             json.RawMessage
	// Named is unset if the file was only found in a directory.
	Named bool
	// Encrypted is set for a file of SOPS.
	Encrypted bool
}

// Input is the content of some files.
type Input struct {
	Items []Item
	// Errors name the malformed input, and Notes that which seems irrelevant.
	Errors, Notes []string
}

// Options says which documents matter to a check.
type Options struct {
	// Relevant matches their text. A directory may hold other YAML and JSON, so there
	// only these are errors if they are malformed.
	Relevant *regexp.Regexp
}

// Read reads files, directories and below, and stdin for the path "-". It fails only
// if a path cannot be read.
func Read(paths []string, stdin io.Reader, o Options) (Input, error) {
	l := loader{Options: o}
	for _, path := range paths {
		before := l.seen + len(l.Errors)
		if err := l.loadPath(path, stdin); err != nil {
			return Input{}, err
		}
		// An empty pipe mostly means that the command before it has failed.
		if l.seen+len(l.Errors) == before {
			l.Errors = append(l.Errors, nameOf(path)+": it has no Kubernetes objects")
		}
	}
	return l.Input, nil
}

type loader struct {
	Options
	Input
	// seen counts the objects of any kind, and the empty lists.
	seen int
}

func nameOf(path string) string {
	if path == "-" {
		return "stdin"
	}
	return path
}

var extensions = []string{".yaml", ".yml", ".json"}

func (l *loader) loadPath(path string, stdin io.Reader) error {
	if path == "-" {
		data, err := io.ReadAll(stdin)
		l.loadFile(nameOf(path), data, true)
		return err
	}
	if info, err := os.Stat(path); err != nil || !info.IsDir() {
		data, err := os.ReadFile(path)
		l.loadFile(path, data, true)
		return err
	}
	// The separator makes the walk follow a link to a directory.
	root := path + string(filepath.Separator)
	return filepath.WalkDir(root, func(name string, entry fs.DirEntry, err error) error {
		switch hidden := entry != nil && name != root && strings.HasPrefix(entry.Name(), "."); {
		case err != nil:
			return err
		case hidden && entry.IsDir():
			return filepath.SkipDir
		case hidden || entry.IsDir() || !slices.Contains(extensions, strings.ToLower(filepath.Ext(name))):
			return nil
		}
		data, err := os.ReadFile(name)
		l.loadFile(name, data, false)
		return err
	})
}

func (l *loader) loadFile(name string, data []byte, named bool) {
	for _, d := range SplitDocuments(DecodeText(data)) {
		source := fmt.Sprintf("%s:%d", name, d.Line)
		relevant := l.Relevant.MatchString(d.Text)
		values, err := d.ToJSON(relevant)
		if err != nil && (named || relevant) {
			l.Errors = append(l.Errors, fmt.Sprintf("%s: %v", source, err))
		} else if err != nil {
			l.Notes = append(l.Notes, fmt.Sprintf("%s was skipped: %v", source, err))
		}
		for _, value := range values {
			l.loadValue(Item{Source: source, Named: named, JSON: value})
		}
	}
}

// loadValue adds an object, or the items of a list. An item without a type keeps
// that of its list, as in the API server's responses.
func (l *loader) loadValue(it Item) {
	var head struct {
		APIVersion string          `json:"apiVersion"`
		Kind       string          `json:"kind"`
		Items      json.RawMessage `json:"items"`
		SOPS       json.RawMessage `json:"sops"`
	}
	var items []json.RawMessage
	if json.Unmarshal(it.JSON, &items) != nil {
		if strictjson.UnmarshalCaseSensitivePreserveInts(it.JSON, &head) != nil {
			return
		}
		if head.Kind != "" || it.Kind == "" {
			it.APIVersion = head.APIVersion
			it.Kind = head.Kind
		}
		if it.Kind != "" {
			l.seen++
		}
		kind, isList := strings.CutSuffix(head.Kind, "List")
		if !isList || json.Unmarshal(head.Items, &items) != nil {
			it.Encrypted = head.SOPS != nil
			l.Items = append(l.Items, it)
			return
		}
		it.Kind = kind
	}
	for _, it.JSON = range items {
		l.loadValue(it)
	}
}

// PodOf returns a Pod, or the pod template of a workload. It returns nil for other
// kinds.
func PodOf(it Item) json.RawMessage {
	var path []string
	switch it.Kind {
	case "Pod":
	case "Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "Job", "Rollout":
		path = []string{"spec", "template"}
	case "CronJob":
		path = []string{"spec", "jobTemplate", "spec", "template"}
	default:
		return nil
	}
	value := it.JSON
	for _, key := range path {
		var fields map[string]json.RawMessage
		_ = json.Unmarshal(value, &fields) // The result is nil.
		value = fields[key]
	}
	return value
}
