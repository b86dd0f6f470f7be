package main

import (
	"strings"

	"github.com/spf13/cobra"
)

// helpTopics returns the help texts that concern all commands. Cobra lists a command that cannot be run as a topic.
func helpTopics() []*cobra.Command {
	return []*cobra.Command{
		{Use: "environment", Short: "Variables, and the files in /etc/fermata", Long: environmentHelp},
		{Use: "output", Short: "Confirmations, progress and error messages", Long: outputHelp},
		{Use: "exit-status", Short: "The meaning of each exit status", Long: exitStatusHelp},
	}
}

// inlineTopics appends the help topics to the text of root. The man pages and the reference have no pages for them.
func inlineTopics(root *cobra.Command) {
	for _, topic := range helpTopics() {
		root.Long += "\n\n" + topic.Long
	}
}

// commandsFirst changes cobra's usage template so that a group lists its commands before its examples.
func commandsFirst(template string) string {
	const examples, flags = "{{if .HasExample}}\n\nExamples:\n{{.Example}}{{end}}", "{{if .HasAvailableLocalFlags}}"
	return strings.Replace(strings.Replace(template, examples, "", 1), flags, examples+flags, 1)
}

const environmentHelp = `Flags override these environment variables:
  FERMATA_COORDINATOR             coordinator addresses, separated by commas
  FERMATA_CERTS                   directory with the operator's certificate
  FERMATA_LAB                     lab directory
  FERMATA_JOB                     ID of the batch job whose certificate to use
  FERMATA_JOBS_DIR                jobs_dir of the agent, unless the default
  FERMATA_REPOSITORY              repository directory
  FERMATA_REPOSITORY_KEY_FILE     file with the repository's key
  FERMATA_REPOSITORY_KEY_COMMAND  command that prints the repository's key
  FERMATA_CONTAINER_CACHE         cache of container images
  FERMATA_TRACES                  endpoint of an OpenTelemetry collector

Without flags and variables, Fermata reads the files of this machine in
/etc/fermata. operator.yaml names the coordinator (coordinator: [ADDRESS, …])
and the directory (certs: DIRECTORY) of operator.crt, operator.key and ca.crt,
which is /etc/fermata by default. coordinator.yaml or agent.yaml names the
repository and its key.

An address is HOST:PORT or unix:PATH. If you give several, the leader answers.`

const outputHelp = `Commands that cannot be undone ask for confirmation. They do not ask if you give
--yes, or if standard input or standard error is not a terminal.

Long operations show progress bars on a terminal. Elsewhere they print a line
every few seconds. --progress plain prints lines on a terminal, too, and an
additional line for each step.

If a command fails, the last line of standard error is the error message. With
-o json, this line is a JSON document:
{"error": {"class", "message", "hint", "exit_status"}}.`

const exitStatusHelp = `Exit status, with the class of the error:
    0                   success
    1  internal         an unclassified error, perhaps a defect
    2  invalid          the request is wrong
    3  not-found        the cluster, checkpoint, node or file does not exist
    4  exists           the cluster, file or repository exists already
    5  stale            the caller has been replaced
    6  busy             something else is in progress; try again later
    7  unavailable      a coordinator, node or repository cannot be reached
    8  no-space         memory, a disk or a quota is full, or output is lost
    9  mismatch         the machine, QEMU or a file does not fit the checkpoint
   10  corrupt          stored data is damaged
   11  aborted          the operation was aborted and undone
   12  deadline         the operation took too long and was undone
   13  unknown-outcome  no answer came; the operation may have been carried out
   14  denied           the certificate, key or permission is missing or wrong
   20                   a trial of a campaign has failed
   21                   no trial has failed, but the campaign is inconclusive
   75                   a batch job has not finished, and can be continued
  130                   the command was interrupted
exec, ssh and batch jobs also pass on the status of the command in the guest.`
