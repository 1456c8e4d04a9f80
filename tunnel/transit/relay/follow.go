package relay

import (
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"time"

	"github.com/fsnotify/fsnotify"

	"causeway/internal/wait"
	"causeway/tunnel/transit"
)

// retryInterval is the time between attempts to apply a configuration, and
// between reads of one that cannot be watched.
const retryInterval = time.Second

// followConfig calls apply with the configuration in dir whenever it changes,
// until ctx is done. nil means that there is none. If apply fails, it is called
// again. A file that cannot be read changes nothing, and its error is passed to
// unreadable.
func followConfig(
	ctx context.Context, dir string, log *slog.Logger, apply func(*transit.Config) error, unreadable func(error),
) {
	changed := make(chan struct{}, 1)
	stop, err := watch(dir, changed)
	if err != nil {
		log.Warn("cannot watch the transit configuration; reading it every second instead", "error", err)
	} else {
		defer stop()
	}
	for polling, logged := err != nil, ""; ; {
		cfg, err := transit.ReadConfig(dir)
		if err == nil || errors.Is(err, fs.ErrNotExist) {
			err = apply(cfg)
		} else {
			unreadable(err)
		}
		if err == nil {
			logged = ""
		} else if err.Error() != logged {
			logged = err.Error()
			log.Error("cannot apply the transit configuration; retrying", "error", err)
		}
		var retry <-chan time.Time
		if polling || err != nil {
			retry = time.After(retryInterval)
		}
		select {
		case <-changed:
		case <-retry:
		case <-ctx.Done():
			return
		}
	}
}

func watch(dir string, changed chan struct{}) (stop func() error, err error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	watcher, err := fsnotify.NewWatcher()
	if err != nil {
		return nil, err
	}
	if err := watcher.Add(dir); err != nil {
		return nil, errors.Join(err, watcher.Close())
	}
	go func() {
		for {
			select {
			case event, open := <-watcher.Events:
				if !open {
					return
				}
				if filepath.Clean(event.Name) == transit.ConfigFile(dir) {
					wait.Notify(changed)
				}
			case <-watcher.Errors: // Events may have been lost.
				wait.Notify(changed)
			}
		}
	}()
	return watcher.Close, nil
}
