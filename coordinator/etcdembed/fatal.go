package etcdembed

import (
	"fmt"
	"os"

	"go.uber.org/zap/zapcore"

	"fermata/protocol/text"
)

// lastWords says on standard error why etcd ends the process. The log may be on the disk that has failed it.
type lastWords struct{ dir string }

// OnWrite implements zapcore.CheckWriteHook. It must not return, because etcd would go on with a failed write.
func (l lastWords) OnWrite(e *zapcore.CheckedEntry, fields []zapcore.Field) {
	said := fmt.Sprintf("fermata: the coordinator cannot keep its records in %s: %s", l.dir, e.Message)
	for _, f := range fields {
		if cause, is := f.Interface.(error); is {
			said += ": " + cause.Error()
		}
	}
	fmt.Fprintln(os.Stderr, text.Shown(said))
	os.Exit(1)
}
