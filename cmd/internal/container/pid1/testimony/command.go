package testimony

import (
	"path"
	"regexp"
	"strings"
)

// Templates is the directory in which an image has one for each of its test templates.
const Templates = "/opt/antithesis/test/v1"

// Command is the path of a test command below Templates.
type Command string

// Role is the prefix of a test command's name (https://antithesis.com/docs/test_templates/test_composer_reference).
type Role string

// The roles.
const (
	First      Role = "first_"
	Parallel   Role = "parallel_driver_"
	Serial     Role = "serial_driver_"
	Singleton  Role = "singleton_driver_"
	Anytime    Role = "anytime_"
	Eventually Role = "eventually_"
	Finally    Role = "finally_"
)

// Template returns the name of the command's directory.
func (c Command) Template() string { return path.Dir(string(c)) }

// Role returns "" for a file that is no test command.
func (c Command) Role() Role {
	for _, r := range []Role{First, Parallel, Serial, Singleton, Anytime, Eventually, Finally} {
		if strings.HasPrefix(path.Base(string(c)), string(r)) && !strings.HasPrefix(string(c), "helper_") {
			return r
		}
	}
	return ""
}

// Misnamed reports whether a file is no test command only because of a slip, as in "eventually-check".
func (c Command) Misnamed() bool {
	nearRole := regexp.MustCompile(`(?i)^(first|(parallel|serial|singleton).?driver|anytime|eventually|finally)(\b|_)`)
	return c.Role() == "" && nearRole.MatchString(path.Base(string(c))) && !strings.HasPrefix(string(c), "helper_")
}

// Drives reports whether the command is one of the three kinds of driver.
func (c Command) Drives() bool { return strings.HasSuffix(string(c.Role()), "_driver_") }
