package balance

import (
	"sync/atomic"
	"time"

	"causeway/lb/l7/internal/balance/internal/habits"
	"causeway/lb/l7/internal/balance/internal/results"
)

// Wait is what it means that a client has stopped waiting.
type Wait uint8

const (
	// NotLeft means that it has not, or that it was not waiting for the backend.
	NotLeft Wait = iota
	// Quiet means that it has left a long poll before the headers, and Satisfied that it
	// has left a watch after them, or a body that was making progress.
	Quiet
	Satisfied
	// Hung means that the headers were overdue, and Stalled that more of the body was.
	Hung
	Stalled
)

// IsHarmless reports whether the client has left through no fault of the backend.
func (w Wait) IsHarmless() bool { return w == Quiet || w == Satisfied }

// Wait returns the judgment on the client's departure. It is valid after End.
func (a *Attempt) Wait() Wait { return a.wait }

// Awaits records that the client has been sent all of the response so far, so that only
// the backend can continue it. owed means that the framing promises more. Further calls
// change nothing until Received.
func (a *Attempt) Awaits(owed bool) {
	if a.endpoint != nil && a.silence.since.Load() == 0 {
		a.silence.owed.Store(owed)
		a.silence.since.Store(int64(max(a.endpoint.port.table.elapsed(), 1)))
	}
}

// silence measures the backend's pauses in a body. Time spent on a slow client is none.
type silence struct {
	// since is the table's elapsed time at the start of the current pause, or 0.
	since atomic.Int64
	// longest is the longest of the earlier pauses between two parts.
	longest atomic.Int64
	owed    atomic.Bool
}

func (s *silence) current(t *Table) time.Duration {
	since := s.since.Load()
	if since == 0 {
		return 0
	}
	return t.elapsed() - time.Duration(since)
}

// end ends the current pause, if there is one.
func (s *silence) end(t *Table) {
	if s.since.Load() != 0 {
		s.longest.Store(max(s.longest.Load(), int64(s.current(t))))
		s.since.Store(0)
	}
}

// judgeWait judges a client's departure in a stage of the attempt.
func (a *Attempt) judgeWait(stage uint32) Wait {
	e := a.endpoint
	q := a.query
	if q.Request == nil {
		return Hung
	}

	table := e.port.table
	cluster := e.cluster.Load()
	now := table.now()
	beforeHeaders := cluster != nil && stage == waiting
	if beforeHeaders && cluster.Hangs(now) {
		return Hung
	}

	departure := habits.Departure{
		Began: q.Arrived, Now: now, Headers: stage != waiting, Data: stage == streaming,
		Silence: a.silence.current(table), LongestPause: time.Duration(a.silence.longest.Load()),
		Owed: a.silence.owed.Load(), NoDeadline: q.NoDeadline,
		OthersAnswered:  time.Unix(0, e.history.answeredAt.Load()),
		ClusterAnswered: cluster != nil && cluster.Answers.Load() != a.answers,
	}

	known := &e.port.Base().habits
	keys := q.habitKeys()
	unusual := beforeHeaders && known.HasAnswered(keys)
	overdue, faded := known.Judge(keys, &departure)
	if faded {
		// A watch may never bring the success that would end them.
		for _, blamed := range e.port.Endpoints() {
			blamed.endStreak()
		}
	}

	if beforeHeaders && !overdue {
		cluster.NoteSilence(results.Silence{Began: q.Arrived, Answers: a.answers, Unusual: unusual, NoDeadline: q.NoDeadline})
	}

	switch {
	case overdue && stage == waiting:
		return Hung
	case overdue:
		return Stalled
	case stage == waiting:
		return Quiet
	}
	return Satisfied
}

// recognize looks up the request's path. For most, that is all that its habits cost.
func (a *Attempt) recognize() {
	port := a.endpoint.port.Base()
	a.familiar = a.query.Request == nil || port.habits.IsFamiliar(a.query.habitKey()) ||
		!port.habits.Learns(port.table.elapsed())
}

// expectsData reports whether the path's headers are usually followed by data.
func (a *Attempt) expectsData() bool {
	return a.familiar || a.endpoint.port.Base().habits.Expects(a.query.habitKeys()) == habits.Answer
}

// isWatch reports whether the path's clients often leave without an answer.
func (a *Attempt) isWatch() bool {
	known := &a.endpoint.port.Base().habits
	return !known.IsFamiliar(a.query.habitKey()) && known.Expects(a.query.habitKeys()) == habits.Silence
}

// learnAnswer records that the response has its first data, or has ended without any.
func (a *Attempt) learnAnswer() {
	if a.silence.longest.Load() != 0 {
		a.silence.longest.Store(0) // The wait for the first data is no pause.
	}

	if a.familiar {
		return
	}

	port := a.endpoint.port.Base()
	now := port.table.now()
	a.endpoint.history.answeredAt.Store(now.UnixNano())

	keys := a.query.habitKeys()
	if c := a.endpoint.cluster.Load(); c != nil && port.habits.Expects(keys) != habits.Answer {
		c.NoteEvent()
	}
	a.news = port.habits.Answered(keys, now.Sub(a.query.Arrived), now)
}

// learnEnd records that the backend has completed the response, from a stage.
func (a *Attempt) learnEnd(stage uint32) {
	port := a.endpoint.port.Base()
	if stage == waiting {
		a.recognize()
	}

	a.silence.end(port.table)
	if stage != streaming {
		a.learnAnswer()
	}

	pause := time.Duration(a.silence.longest.Load())
	if a.query.Request != nil && (!a.familiar || pause > habits.ShortPause) {
		port.habits.Ended(a.query.habitKeys(), a.news, pause, port.table.now())
	}
}
