package job

import (
	"bytes"
	"regexp"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protopath"
	"google.golang.org/protobuf/reflect/protorange"
	"google.golang.org/protobuf/reflect/protoreflect"

	"fermata/protocol/fault"
)

// The name of a job's cluster says who runs what. Users share nodes and the repository, so an error from either may
// name the cluster of somebody else.

var jobClusterName = regexp.MustCompile(`\bjob-([1-9][0-9]*)-[a-z0-9](?:[a-z0-9-]*[a-z0-9])?`)

const concealed = "(cluster of another user)"

// concealer removes the names of other users' clusters from what a job gets.
type concealer struct {
	uid   uint32
	known []byte // the job's specification, whose paths may look like such names
}

func (c concealer) text(s string) string {
	if !strings.Contains(s, "job-") {
		return s
	}
	own := "job-" + strconv.FormatUint(uint64(c.uid), 10) + "-"
	return jobClusterName.ReplaceAllStringFunc(s, func(name string) string {
		if strings.HasPrefix(name, own) || bytes.Contains(c.known, []byte(name)) {
			return name
		}
		return concealed
	})
}

func (c concealer) err(err error) error {
	if err == nil || c.text(err.Error()) == err.Error() {
		return err
	}
	return fault.New(fault.ClassOf(err), "%s", c.text(err.Error()))
}

// reply returns a reply, or a copy of it with other sentences. Single words stay, because a guest may have any name.
func (c concealer) reply(reply any) any {
	m, isMessage := reply.(proto.Message)
	if !isMessage || !c.sentences(m, func(protopath.Values, string) {}) {
		return reply
	}
	m = proto.Clone(m) // the history shares its entries
	c.sentences(m, func(at protopath.Values, text string) {
		parent, step := at.Index(-2).Value, at.Index(-1).Step
		switch value := protoreflect.ValueOfString(text); step.Kind() {
		case protopath.FieldAccessStep:
			parent.Message().Set(step.FieldDescriptor(), value)
		case protopath.ListIndexStep:
			parent.List().Set(step.ListIndex(), value)
		case protopath.MapIndexStep:
			parent.Map().Set(step.MapIndex(), value)
		}
	})
	return m
}

// sentences calls replace for each sentence in m that has to change, and reports whether there was one.
func (c concealer) sentences(m proto.Message, replace func(at protopath.Values, text string)) (found bool) {
	_ = protorange.Range(m.ProtoReflect(), func(at protopath.Values) error { // only this function could fail
		if s, isText := at.Index(-1).Value.Interface().(string); isText && strings.Contains(s, " ") && c.text(s) != s {
			found = true
			replace(at, c.text(s))
		}
		return nil
	})
	return found
}
