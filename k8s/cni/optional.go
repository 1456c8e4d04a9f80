package cni

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"causeway/observe/api"
)

// optionalWait is how long ADD waits for an optional agent that is not running.
const optionalWait = 2 * time.Second

// canSkipAgent reports whether err means that the call may succeed without the
// agent: it has responded so, or it is unreachable and has declared that pods may
// start without it. It attaches them later.
func (c *call) canSkipAgent(err error) bool {
	if c.conf.Chained && isUnattached(err) {
		return true
	}
	if !c.conf.Chained || c.held || (!errors.Is(err, api.ErrNoAgent) && !errors.Is(err, context.DeadlineExceeded)) {
		return false
	}
	_, err = os.Stat(api.OptionalMarker(linkTarget(c.conf.Socket)))
	return err == nil
}

// isUnattached reports whether err is the agent's [api.Unattached].
func isUnattached(err error) bool {
	var response *api.Error
	return errors.As(err, &response) && response.Status == http.StatusFailedDependency
}

// linkTarget follows a symlink, also if its target is missing, as the socket of a
// stopped agent is.
func linkTarget(path string) string {
	target, err := os.Readlink(path)
	switch {
	case err != nil:
		return path
	case filepath.IsAbs(target):
		return target
	}
	return filepath.Join(filepath.Dir(path), target)
}

// unlessSkipped returns err, or nil if the call succeeds without the agent.
func (c *call) unlessSkipped(err error) error {
	if !c.canSkipAgent(err) {
		return err
	}
	c.log.Warn("continuing without the agent", "error", err)
	return nil
}
