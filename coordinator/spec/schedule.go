package spec

import (
	"bytes"
	"cmp"
	"errors"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"fermata/imageio/prune"
	"fermata/protocol/api"
	"fermata/protocol/fault"
	"fermata/protocol/typed"
)

// Schedule says when the coordinator takes checkpoints of a cluster without a command, and which
// checkpoints it keeps. The zero value, for a specification without a schedule, takes none.
type Schedule struct {
	Every Interval
	// MTBF is the mean time between failures of the cluster, from which Auto computes the
	// interval, or LearnMTBF.
	MTBF time.Duration
	Keep prune.Retention // applied after each checkpoint; but see store.Retention
	// Transient is the time between transient checkpoints. With them, Every is the time between drains.
	Transient Interval
	// Trickle is the time between two looks for memory that can be stored ahead of the next checkpoint.
	Trickle Interval
}

// Interval is the time between automatic checkpoints: Never, Auto or a duration.
type Interval time.Duration

// The intervals that are not durations.
const (
	Never Interval = 0  // take no automatic checkpoints
	Auto  Interval = -1 // let the coordinator choose; see package schedule
)

const (
	never = "never"
	auto  = "auto"
)

// String returns the interval as in a specification.
func (i Interval) String() string {
	switch i {
	case Never:
		return never
	case Auto:
		return auto
	default:
		return time.Duration(i).String()
	}
}

// DefaultMTBF is the mean time between failures of a cluster whose specification names none. It
// is the order of magnitude that studies of large clusters report for jobs on some hundred
// nodes. The interval depends only on its square root.
const DefaultMTBF = 24 * time.Hour

// LearnMTBF stands for the mean time between the failures that the coordinator has seen.
const LearnMTBF time.Duration = -1

const learn = "learn"

func mtbfText(mtbf time.Duration) string {
	if mtbf == LearnMTBF {
		return learn
	}
	return mtbf.String()
}

const (
	minInterval = time.Second // less than any checkpoint takes
	maxInterval = 30 * 24 * time.Hour
	minMTBF     = time.Minute
	maxMTBF     = 10 * 365 * 24 * time.Hour
	maxKept     = 1 << 20 // of each kind

	minTransient = 50 * time.Millisecond // ten pauses
	minTrickle   = minInterval / 10
)

// fileSchedule is the canonical form of a Schedule.
type fileSchedule struct {
	Every string        `yaml:"every"`
	MTBF  string        `yaml:"mtbf,omitempty"`
	Keep  fileRetention `yaml:"keep,omitempty"`

	Transient string `yaml:"transient,omitempty"`
	Trickle   string `yaml:"trickle,omitempty"`
}

type fileRetention struct {
	Last     uint32 `yaml:"last,omitempty"`
	Hourly   uint32 `yaml:"hourly,omitempty"`
	Daily    uint32 `yaml:"daily,omitempty"`
	Weekly   uint32 `yaml:"weekly,omitempty"`
	Labelled bool   `yaml:"labelled,omitempty"`
}

// fileScheduleOf returns nil for the zero Schedule, so that specifications without a schedule
// keep the form that earlier versions read.
func fileScheduleOf(s Schedule) *fileSchedule {
	if s == (Schedule{}) {
		return nil
	}
	return &fileSchedule{Every: s.Every.String(), MTBF: mtbfText(s.MTBF), Keep: fileRetention{
		Last: uint32(s.Keep.Last), Hourly: uint32(s.Keep.Hourly), Daily: uint32(s.Keep.Daily), Weekly: uint32(s.Keep.Weekly), Labelled: s.Keep.Labelled,
	}, Transient: s.Transient.optional(), Trickle: s.Trickle.optional()}
}

// optional is empty for Never, so that earlier versions can read the schedule.
func (i Interval) optional() string {
	if i == Never {
		return ""
	}
	return i.String()
}

func decodeSchedule(at place) Schedule {
	f, ok := at.fields("every", "mtbf", "keep", "transient", "trickle")
	if !ok {
		return Schedule{}
	}
	s := Schedule{MTBF: DefaultMTBF}
	if p, given := f["every"]; given {
		s.Every = p.interval(minInterval)
	} else {
		missing(at, "every")
	}
	if p, given := f["mtbf"]; given {
		s.MTBF = p.mtbf()
	}
	if p, given := f["keep"]; given {
		s.Keep = decodeRetention(p)
	}
	if p, given := f["transient"]; given {
		s.Transient = p.interval(minTransient)
	}
	if p, given := f["trickle"]; given {
		s.Trickle = p.interval(minTrickle)
	}
	return s
}

func (p place) mtbf() time.Duration {
	if s, ok := p.text(); !ok || strings.EqualFold(s, learn) {
		return LearnMTBF
	}
	return p.duration(minMTBF, maxMTBF)
}

func (p place) interval(least time.Duration) Interval {
	s, ok := p.text()
	switch _, err := typed.Duration(s); {
	case !ok, strings.EqualFold(s, never):
		return Never
	case strings.EqualFold(s, auto):
		return Auto
	case err != nil && !errors.Is(err, typed.ErrAmbiguous):
		p.problem("%s is not an interval (such as 5m, auto or never)", clip(s))
		return Never
	}
	return Interval(p.duration(least, maxInterval))
}

func decodeRetention(at place) (keep prune.Retention) {
	f, _ := at.fields("last", "hourly", "daily", "weekly", "labelled")
	for key, into := range map[string]*int{"last": &keep.Last, "hourly": &keep.Hourly, "daily": &keep.Daily, "weekly": &keep.Weekly} {
		if p, given := f[key]; given {
			*into = int(p.number(0, maxKept))
		}
	}
	if p, given := f["labelled"]; given {
		keep.Labelled = p.boolean()
	}
	return keep
}

// API returns the schedule in the form that operators get.
func (s Schedule) API() *api.CheckpointSchedule {
	return &api.CheckpointSchedule{Every: s.Every.String(), Mtbf: mtbfText(cmp.Or(s.MTBF, DefaultMTBF)), Keep: &api.Retention{
		Last: uint32(s.Keep.Last), Hourly: uint32(s.Keep.Hourly), Daily: uint32(s.Keep.Daily), Weekly: uint32(s.Keep.Weekly), Labelled: s.Keep.Labelled,
	}, Transient: s.Transient.optional(), Trickle: s.Trickle.optional()}
}

// ScheduleOf checks a schedule that an operator has sent. The rules are those for
// specifications.
func ScheduleOf(m *api.CheckpointSchedule) (s Schedule, err error) {
	keep := m.GetKeep()
	err = decodeSent(fileSchedule{Every: m.GetEvery(), MTBF: m.GetMtbf(), Keep: fileRetention{
		Last: keep.GetLast(), Hourly: keep.GetHourly(), Daily: keep.GetDaily(), Weekly: keep.GetWeekly(), Labelled: keep.GetLabelled(),
	}, Transient: m.GetTransient(), Trickle: m.GetTrickle()}, func(at place) { s = decodeSchedule(at) })
	return s, err
}

// decodeSent calls decode for a value that an operator has sent, as if it were part of a file. It
// returns the problems that decode has found.
func decodeSent(value any, decode func(place)) error {
	data, err := yaml.Marshal(value)
	if err != nil {
		return fault.Wrap(fault.Invalid, err, "policy")
	}
	in := &reading{}
	decode(in.root(data))
	var errs []error
	for _, p := range in.Problems("").List {
		errs = append(errs, errors.New(strings.TrimPrefix(p.Path+": "+p.Text, ": ")))
	}
	return fault.Wrap(fault.Invalid, errors.Join(errs...), "")
}

// WithSchedule returns the canonical specification with another schedule. A schedule that does not
// differ from none is left out, so that earlier versions can read the result.
func WithSchedule(canonical []byte, schedule Schedule) ([]byte, error) {
	s, err := decodeWhole(&reading{file: "specification"}, canonical)
	if err != nil {
		return nil, fault.Wrap(fault.Corrupt, err, "")
	}
	if schedule == (Schedule{MTBF: DefaultMTBF}) {
		schedule = Schedule{}
	}
	s.Policies.Checkpoint = schedule
	return s.Encode()
}

// Inherit copies the policies that operators can change while a cluster runs from current.
func (p *Policies) Inherit(current Policies) {
	p.Checkpoint, p.Recovery, p.Fence = current.Checkpoint, current.Recovery, current.Fence
}

// WithPoliciesOf returns the canonical specification next with the policies that it inherits from
// current. An operator may have changed them since a checkpoint stored next, or since a start read it.
func WithPoliciesOf(current, next []byte) ([]byte, error) {
	if bytes.Equal(current, next) {
		return next, nil
	}
	now, err := Decode("current specification", current)
	if err != nil {
		return nil, fault.Wrap(fault.Corrupt, err, "")
	}
	then, err := Decode("specification", next)
	if err != nil {
		return nil, fault.Wrap(fault.Corrupt, err, "")
	}
	before := then.Policies
	if then.Policies.Inherit(now.Policies); then.Policies == before {
		return next, nil
	}
	return then.Encode()
}
