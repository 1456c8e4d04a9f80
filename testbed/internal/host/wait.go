package host

import "time"

// PollInterval is the polling interval for state that cannot be watched.
const PollInterval = 10 * time.Millisecond
