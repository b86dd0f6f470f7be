package campaign

const fileHelp = `A campaign runs trials. Each starts from the same checkpoint, runs a load,
injects the faults of a plan, heals, and checks. Its file is YAML:

  vars: {DB: db}       # $DB is replaced in all values and in the specification
  spec: cluster.yaml   # or its text, or a Compose file; or "checkpoint: sim@7"
  ready:               # steps, each tried until it passes
    - run: $DB health
  setup:               # steps, done once; then come sync and the checkpoint
    - {in: g1, run: $DB fill}
  probes:              # targets that are looked up when they are used
    leader: {run: $DB is-leader}
  load:                # steps, all at once, or "at" a later time
    - {in: any not leader, at: 1s, run: $DB write >/dev/console}
  duration: 5s         # least time before healing; "load": faults end with it
  plans:
    - name: stalled leader
      faults:
        - {kind: disk-stall, guests: leader, for: 10s}
        - {kind: kill, when: 'acked \d+', guests: match, for: 1s}
        - {guests: g2, run: pkill -STOP $DB, undo: pkill -CONT $DB, for: 2s}
  draw:                # more plans, drawn from the seed
    plans: 100
    faults: 1..3
    from:              # a Compose file has a default
      - {kind: partition, guests: any, at: 0s..2s, for: 100ms..1s}
  heal:                # steps, each tried until it passes
    - run: $DB health
  checks:              # steps
    - {name: nothing lost, in: g1, run: $DB audit}
    - {forbid: 'panic|BUG'}
  sometimes: [elected] # patterns that a console must show in some trial
  control: true        # first run the load and the checks without faults
  strict: true         # commands end at any error: set -e -o pipefail
  may-end: g2          # guests that may crash, reboot or power off
  depends: [lib/*.py]  # further files or directories that results belong to
  explore: {patterns: ['now (\w+)']}  # see "fermata campaign explore --help"
  antithesis: true     # the images' test commands and assertions are load and
                       # checks; or {template: NAME, parallel: 3, timeout: 5m}
  seed: 1
  repeat: 1            # trials of each plan
  confirm: 2           # further trials of a plan that has failed

A step does one of these:
  run      a command in the guests "in" (default all), as "user", through ssh
  host     a command on this machine, in the file's directory
  tests    the same for a test suite, in the load or the checks; a load is
           repeated until the faults are over, and its assertions are checks
  wait     nothing, for a time
  type, expect, forbid
           type a line at consoles, wait for a line that matches a regular
           expression, and fail at one that matches another. They see the lines
           since the rewind, or since "type", but not the echo of typed lines.
It may have a "name" and a "timeout" (1m; in the load at least "duration";
before the checkpoint 5m). Exit status 0 passes, 125 to 127 are inconclusive,
and all others fail. A check or healing step that runs out of time is
inconclusive, unless it has "overdue: fail". A fault may make a load fail,
unless that has "check: true". Commands and "type" get $FERMATA_SEED,
$FERMATA_TRIAL, $FERMATA_CLUSTER and $FERMATA_GUEST. On the host, files in
$FERMATA_TRIAL_DIR are kept unless the trial passes. After the faults, its
timeline.jsonl has the events so far, each with "kind" (such as load or fault),
"guest", "text", "unix_ns" and "duration_us".

A fault has "kind" and the flags of "fermata inject". Or it is a command: "run"
in its "guests", or "host", with "user" and "timeout" as in a step. After "for",
"undo" runs in the same place, and must be harmless if it is repeated. Numbers
and times may be ranges. A fault begins "at" a time after the trial's beginning,
or after a new line of a console ("on", default all) has matched "when". "when"
waits while the load runs or "duration" lasts. A fault with neither key precedes
the load. Faults with "phase: 2" begin when the cluster has healed from the
others, and so on; the load is then as in "fermata campaign explore". A fault
with "optional: true" may miss, if another one has an effect.

A target is [any] [not] NAMES. A name is a guest, a probe, "all", or "match",
the guest that has shown "when". A probe finds the guests in which it passes or,
on the host, those that it prints. A service stands for its guests. In a network
fault, "host" is this machine's end of the published ports.

A trial fails if a check fails or a guest crashes. It passes only if the load
was at work during each fault and did not fail before the first, each fault had
an effect on each of its "guests", all steps ran, and no guest ended unplanned.
Otherwise it is inconclusive, as it always is if a node is lost. A load that
fails after a fault must work without faults; the campaign tries that once,
under a number of its own. A "wait" in the load stands for work that goes on in
the background, and so does "type" without "expect"; let "sometimes" prove that.
A failed check is inconclusive, too, if a load fails without any fault, or if a
healing step has run out of time. The state repeats, but the future does not:
the same plan may have different verdicts.`

const runHelp = `Run the trials of a campaign. "fermata campaign --help" explains the file.

FILE may also be a Compose file. COMMAND is then a test suite, which runs on
this machine and uses the published ports. Each trial repeats it during the
faults, and runs it once more when the services are healthy again. During the
faults, only a failed assertion fails the trial, unless --under-faults says
otherwise. The faults are partitions, delays, pauses, killed programs and power
cuts. Without COMMAND, the images must have a harness for Antithesis.

With "spec", the campaign boots a cluster of its own, without automatic
checkpoints and recovery, and rewinds it for each trial. With "checkpoint" or
--branches, each trial is a new branch, which takes longer. --rollback rewinds
the cluster of "checkpoint" instead, and failed trials add checkpoints to it. In
the end, the campaign removes its own clusters, but not their checkpoints.

The directory of results gets report.html, junit.xml, campaign.json, and a line
for each trial in trials.jsonl. A trial that does not pass keeps its consoles
and a pcapng file of each network in trials/N. One that fails also keeps a
checkpoint.

Ctrl-C clears the faults and leaves the guests running. The same command then
runs the trials that are missing. A larger --plans adds more, and --retry
replaces the inconclusive ones. "fermata campaign clean" forgets them all.
Resuming is refused if the kernel, RAM disk, a base image, a file of "depends",
or a program that a "host" command names by its path has changed.

The exit status is 20 if a trial has failed. Otherwise it is 21 if one was
inconclusive, or if none has shown a pattern of "sometimes".`

const exploreHelp = `Search for a failure that needs several faults, one after the other. Each trial
starts from a rare state, injects faults from "draw", heals and checks. If it
reaches a new state, it keeps a checkpoint of that for later trials. The file
is as for "fermata campaign run", with this key:

  explore:
    patterns: ['now (\w+)', recovering]  # what consoles show
    probes: [leader]                     # which guests these find
    checkpoints: 32  # at a time; the most used state makes room
    depth: 8         # trials on one path

A signature has what each pattern has last matched in each guest, and what the
probes find. Only the groups of a pattern count, so leave numbers out of them. A
state is new if no trial has made the same change from one signature to another.
"plans" of "draw" is the number of trials, and "duration" the least time of
each. Listed plans are ignored.

The load precedes the faults, and goes on from one state to the next. It must
"run" in guests, which need setsid, or "type" there; a load on the host is
refused. When it succeeds, it is begun again; after a failure or a boot, in the
next trial. A trial waits only for an "expect" that is a check, so the load is
also run once without faults, to see that it works. The load does not stop for
the healing and the checks, so write checks that allow for work in progress.

The search ends at the first failure. Its path is a plan with a "phase" for each
trial on it, which "confirm", "fermata campaign repeat" and "shrink" run from
the beginning. Results, Ctrl-C and the exit status are as for "run".`

const crashesHelp = `Check what a power cut may leave on the disks of a guest. The file is as for
"fermata campaign run". Each plan with one power-cut of one guest runs until the
power fails, and all guests stop at that instant. Other plans are ignored.

Then each combination of prefixes of its disks' unflushed writes, and --subsets
other subsets from the seed, become a state. Each is booted on a branch, healed
and checked, without the load: what "run" has started is killed, and another
guest with a typed load is cut off. If a step needs that guest, no state passes.
On the host, $FERMATA_TRIAL_DIR/instant has the load's files, and the consoles
until the cut. If a state fails, the command searches for the smallest set of
lost writes that breaks the same check, and names their files on ext4.

Writes in the guest's page cache are always lost, and Linux keeps them there for
30 s. To hurry them to the disk, run this as root in "setup":

  echo 1 >/proc/sys/vm/dirty_expire_centisecs
  echo 10 >/proc/sys/vm/dirty_writeback_centisecs

If --states does not suffice, the state that loses all comes first, and the
others are spread evenly. While states or plans remain, the exit status is 21
instead of 0; a larger --states continues.

Each state is a trial. One that does not pass keeps its checkpoint, for
"fermata campaign repeat". An instant may have 1024 unflushed writes. Results
are as for "run". After Ctrl-C, the same command begins the last instant again.`

const repeatHelp = `Run the plan of a trial again, from the same checkpoint and with the same seed.
DIRECTORY has the results, and with them the file as it was. The new trials are
added to the reports. The output and the exit status concern only them, and are
like those of "fermata campaign run".`

const shrinkHelp = `Search for fewer, shorter and narrower faults with which a check of a trial
still fails. DIRECTORY has the results of the campaign.

A failure may not repeat, so each candidate has --tries trials. It must fail as
often as the original does, or half as often if it has fewer faults. What
remains has --tries trials again, and is added to the reports as a new plan. The
command prints how often it failed, and its lines for a campaign's file. If it
has not failed at all, its faults get their earlier settings back.

After Ctrl-C, or when --budget is spent, the same command continues from the
smallest faults so far.`

const bisectHelp = `Find the two checkpoints of a cluster between which the checks of a campaign's
file began to fail. Each checkpoint that the search looks at is started as a
branch, which gets the file's load, healing and checks, but no faults. The file
needs only "checks". The cluster itself is not disturbed.

The search assumes that all checkpoints fail after the first that does. If the
cluster was rolled back, limit it to one line of descent with --from and --to.
It skips checkpoints that are damaged or inconclusive.

The exit status is 0 if the interval was found, 3 if no checkpoint fails, 20 if
none passes, and 21 if all are inconclusive.`
