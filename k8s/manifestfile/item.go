package manifestfile

import (
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"sync"

	"causeway/internal/yamlfile"
)

// Item is a document or an item of a list.
type Item struct {
	// Source is "FILE:LINE" of the document.
	Source string
	// Kind is empty for a mapping that is no Kubernetes object.
	APIVersion, Kind string
	JSON             json.RawMessage
	// Named is unset if the file was only found in a directory.
	Named bool
	// Encrypted is set for a file of SOPS.
	Encrypted bool

	// These are unset for an object that is not from a file. path leads to it within value.
	file  string
	value yamlfile.Value
	path  yamlfile.Path
}

// place returns "FILE:LINE". A request has no file.
func place(file string, line int) string {
	if file == "" {
		return fmt.Sprintf("line %d", line)
	}
	return fmt.Sprintf("%s:%d", file, line)
}

// File returns the name of the item's file.
func (it Item) File() string { return it.file }

// Doubt returns an error if the item's document may not mean what it was read as.
func (it Item) Doubt() error { return it.value.Doubt }

func (it Item) locate(err error) *yamlfile.Error {
	if located, ok := errors.AsType[*yamlfile.Error](err); ok {
		return located
	}
	return &yamlfile.Error{Line: it.value.LineOf(err, it.path), Message: err.Error()}
}

// variable matches the placeholders of envsubst, Flux and templates.
var variable = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`\$\{[\w:=-]{1,64}\}|\$\(\w{1,64}\)|\$[A-Z_][A-Z0-9_]{1,63}|\{\{[^{}]{0,64}\}\}`)
})

// Explain words an error about the item, with the file and the line of the key that it names.
// subject names the item, and may be empty.
func (it Item) Explain(subject string, err error) string {
	located := &yamlfile.Error{Message: err.Error()}
	at := it.Source
	if it.value.JSON != nil {
		located = it.locate(err)
		at = place(it.file, located.Line)
	}

	message := located.Message
	if name := variable().FindString(message); name != "" {
		message = fmt.Sprintf("the variable %s is not filled in: replace it, as envsubst does (%s)", name, message)
	}
	if subject != "" {
		message = subject + ": " + message
	}
	return at + ": " + message
}

// Pod returns a Pod, or the pod template of a workload. It returns nil for other kinds.
func (it Item) Pod() json.RawMessage {
	var path []string
	switch it.Kind {
	case "Pod":
	case "Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "ReplicationController", "Job", "Rollout":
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
