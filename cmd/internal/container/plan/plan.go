// Package plan is what the command line tells the init of a container's guest. Both travel in one initramfs, so they
// are always of the same release, and nothing here is a format.
package plan

import "time"

// The files of the initramfs. They keep their paths once the container is the root.
const (
	Dir      = "/.fermata"
	Init     = Dir + "/init"
	BusyBox  = Dir + "/busybox"
	File     = Dir + "/plan.json"
	Modules  = Dir + "/modules"
	Commands = Dir + "/bin"    // precede those of the image
	Tools    = Dir + "/tools"  // BusyBox, for what the image lacks
	Keys     = Dir + "/keys"   // the init writes it; see login.Keys.Marshal
	Recipe   = Dir + "/recipe" // likewise; see package environ

	// JobCommands precede Commands, but only for the command of a job, and for what that starts in other guests.
	JobCommands = Dir + "/job-bin"

	// EmptyDisk has those blocks of an empty file system that are not zero. Each follows its offset, which has eight
	// bytes in little-endian order. The first is that of the superblock.
	EmptyDisk = Dir + "/empty-disk"
	// BlockBytes is the size of these blocks.
	BlockBytes = 4096
)

// Apps is the directory in which a SIF has one for each of its apps.
const Apps = "/scif/apps"

// ShutdownCommands are the names under which the init's program ends its guest.
var ShutdownCommands = []string{"halt", "poweroff", "reboot"}

// OwnScript begins each script that Fermata gives to "sh -c" in a login. The init keeps the image's variables from it.
const OwnScript = "#fermata\n"

// ExecArgument makes the init's program become the one that its further arguments name. A shell may be BusyBox, which
// would not look that up in PATH.
const ExecArgument = "exec"

// The subcommands with which a job gives its command the surroundings of package surroundings.
const (
	// PrepareArgument takes them on standard input. It runs as root in each guest, once directories are mounted.
	PrepareArgument = "prepare"
	// LaunchArgument is like ExecArgument, but first takes the name of a file that has them.
	LaunchArgument = "launch"
)

// Profile is what PrepareArgument may write besides /etc/passwd, /etc/group and missing directories.
const Profile = "/etc/profile.d/zz-fermata-job.sh"

// UsualPath is that of container engines, for an image that has none.
const UsualPath = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"

// DataArgument makes the init's program print the beginning and the end of each part of its standard input that is no
// hole, and then "end".
const DataArgument = "data"

// AbilitiesArgument makes the init's program print the names of its programs and subcommands, one in each line. A job
// may continue a guest that an older release has booted. An init that lacks even this prints none, and fails.
const AbilitiesArgument = "abilities"

// Login is the name by which a login asks for the image's user, who may have none.
const Login = "container"

// Prefix begins each line that the init prints on the console.
const Prefix = "fermata-init: "

// Crashes is the line that precedes the reason why a Service crashes. The kernel panics later, once the disks have all
// that was written.
const Crashes = Prefix + "the guest is about to crash"

// Fails is like Crashes for a guest that stays: its program has ended with a failure that no fault has caused, and is
// not started again.
const Fails = Prefix + "the program has failed"

// Broken is the line that precedes the reason why the init could not set a Service up. Its program is not to
// blame. The kernel panics later, and there is no line Crashes.
const Broken = Prefix + "the container cannot be set up"

// Restarts begins the line which says why the program is started again.
const Restarts = Prefix + "restarting: "

// Ended precedes the status in each line about the end of a process.
const Ended = "has ended with status "

// Killed is part of such a line if the fault kill-process has ended the program.
const Killed = "was killed by a fault"

// HealthArgument makes the init's program run the health check now, and print what it has found. Any user may call it.
// Further arguments are TCP ports. If there is no check, one of them has to listen.
const HealthArgument = "health"

// Unhealthy is the first line that HealthArgument prints if the regular checks have used up their retries.
const Unhealthy = "the container is unhealthy"

// Unchecked ends what HealthArgument prints if it knows only that the program runs.
const Unchecked = " runs, and has no health check"

// The exit statuses of HealthArgument.
const (
	HealthGood   = 0 // the program runs and passes, or it has ended for good with status 0
	HealthNotYet = 1
	HealthNoPort = 2 // it runs and has no check, but none of the ports listens
	HealthFailed = 3 // it has ended for good with a failure, or a dependency has; with ports, any last end counts
)

// Use says what a guest is for. That decides what happens when its program ends.
type Use string

// The uses.
const (
	// Service powers off after status 0, and crashes after any other.
	Service Use = "service"
	// Job powers off after status 0, and ends its batch job with any other.
	Job Use = "job"
	// Host is like Job, but stays after status 0, because the job has a command of its own.
	Host Use = "host"
	// Exec is like Host, for a command that runs as "apptainer exec" would run it: as the job's user.
	Exec Use = "exec"
)

// HasCommand reports whether the guest is there for the command of a job.
func (u Use) HasCommand() bool { return u == Host || u == Exec }

// Environment is what the variables of the guest's programs are made of.
type Environment struct {
	OfImage   []string `json:"of_image"`
	OfSpec    []string `json:"of_spec"`   // they win
	Apptainer bool     `json:"apptainer"` // its conventions hold, and not Docker's
	Scripts   bool     `json:"scripts"`   // the image is a SIF, whose scripts set variables
	Source    string   `json:"source"`    // the name of the image, for Apptainer's variables
	App       string   `json:"app"`       // of a SIF; empty: none
}

// Plan is the content of File.
type Plan struct {
	Use        Use      `json:"use"`
	FileSystem string   `json:"file_system"`
	Modules    []string `json:"modules"` // files in Modules, in the order of loading
	// LateModules are not needed until the program runs.
	LateModules []string `json:"late_modules"`

	Environment Environment `json:"environment"`
	User        string      `json:"user"`       // USER[:GROUP], by names or numbers; empty: root
	Dir         string      `json:"dir"`        // empty: none
	Command     []string    `json:"command"`    // empty: the guest only serves logins
	RunsEntry   bool        `json:"runs_entry"` // Command begins with the image's entry point
	Terminal    bool        `json:"terminal"`   // it has the console as its terminal, and not behind a pipe

	StopSignal  int           `json:"stop_signal"`
	StopTimeout time.Duration `json:"stop_timeout"` // until SIGKILL follows

	Setup   string   `json:"setup"`    // a script that runs as root before the program and before logins
	SSHKeys []string `json:"ssh_keys"` // lines of authorized_keys

	Restart    Restart           `json:"restart"`
	Health     Health            `json:"health"`
	DependsOn  []Dependency      `json:"depends_on"`
	Mounts     []Mount           `json:"mounts"`
	Hostname   string            `json:"hostname"`    // empty: the guest's name
	ExtraHosts []string          `json:"extra_hosts"` // NAME=ADDRESS
	Ulimits    []Ulimit          `json:"ulimits"`
	Sysctls    map[string]string `json:"sysctls"`
	ShmBytes   uint64            `json:"shm_bytes"` // 0: the kernel's default
	ReadOnly   bool              `json:"read_only"`
	Groups     []string          `json:"groups"` // further ones of User
	Limits     Limits            `json:"limits"`
}
