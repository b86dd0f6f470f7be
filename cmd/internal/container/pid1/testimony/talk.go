package testimony

// TalkArgument makes the init's program take each Order from standard input, and print a Status at once and after each
// change. Both are JSON. A new talk ends the one before, which a checkpoint may have kept.
const TalkArgument = "antithesis"

// Order is what a campaign asks of an init. One that has only a number asks for a Status.
type Order struct {
	Number      int     `json:"number"`           // rises from 1
	Survey      bool    `json:"survey,omitempty"` // look for test commands again
	Stir        string  `json:"stir,omitempty"`   // into the kernel's random numbers
	Start       Command `json:"start,omitempty"`  // is ignored while the container is Down
	KillDrivers bool    `json:"kill_drivers,omitempty"`
	Sync        bool    `json:"sync,omitempty"` // the disks
}

// Status is the state of a guest since its boot.
type Status struct {
	Boot     uint32            `json:"boot"`
	Done     int               `json:"done"`              // the last Order of this talk
	Down     bool              `json:"down,omitempty"`    // the container's program waits for a start
	Records  []Record          `json:"records,omitempty"` // that this talk has not had yet, in order
	Runs     map[Command]Tally `json:"runs,omitempty"`
	Commands []Command         `json:"commands,omitempty"` // only in the answer to a Survey
	Problems []string          `json:"problems,omitempty"` // likewise; why the harness cannot work
}

// Tally counts the runs of a test command.
type Tally struct {
	Running int `json:"running,omitempty"`
	Ended   int `json:"ended,omitempty"` // by themselves, well or not
	Killed  int `json:"killed,omitempty"`
}

// Plus returns the sum of two tallies.
func (t Tally) Plus(u Tally) Tally {
	return Tally{Running: t.Running + u.Running, Ended: t.Ended + u.Ended, Killed: t.Killed + u.Killed}
}

// Begun returns the number of all runs.
func (t Tally) Begun() int { return t.Running + t.Ended + t.Killed }
