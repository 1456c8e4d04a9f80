package health

import (
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"sync"

	"causeway/agent/internal/statefile"
)

// Answers persists the latest health check responses across agent restarts. The
// datapath keeps balancing without an agent, so a new agent serves the saved
// responses until it has synced with Kubernetes. Like the BPF maps, the file
// does not survive a reboot.
type Answers struct {
	file      string
	log       *slog.Logger
	mu        sync.Mutex
	responses map[string]savedResponse
}

// savedResponse is the last response on one port.
type savedResponse struct {
	Port      uint16 `json:"port,omitempty"`
	Endpoints int    `json:"endpoints"`
}

// nodeKey is the key of the node's own response. The other keys are service
// names.
const nodeKey = "node"

// ReadAnswers loads the responses saved by a previous agent with the same
// socket.
func ReadAnswers(socket string, log *slog.Logger) *Answers {
	l := &Answers{
		file: filepath.Join(filepath.Dir(socket), "health-checks.json"), log: log,
		responses: map[string]savedResponse{},
	}
	data, err := os.ReadFile(l.file)
	if err == nil {
		err = json.Unmarshal(data, &l.responses)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("load balancer health checks are not served until Kubernetes has synced", "file", l.file, "error", err)
	}
	if l.responses == nil { // the file contains null
		l.responses = map[string]savedResponse{}
	}
	return l
}

func (l *Answers) all() map[string]savedResponse {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.responses)
}

func (l *Answers) get(key string) (savedResponse, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	a, ok := l.responses[key]
	return a, ok
}

// set records a response, and forget removes one. Both write the file only
// after a change.
func (l *Answers) set(key string, a savedResponse) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if old, ok := l.responses[key]; !ok || old != a {
		l.responses[key] = a
		l.write()
	}
}

func (l *Answers) forget(key string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, ok := l.responses[key]; ok {
		delete(l.responses, key)
		l.write()
	}
}

func (l *Answers) write() {
	data, err := json.Marshal(l.responses)
	if err == nil {
		err = statefile.Save(l.file, data)
	}
	if err != nil {
		l.log.Warn("failed to save health check state; checks may fail briefly after an agent restart",
			"file", l.file, "error", err)
	}
}
