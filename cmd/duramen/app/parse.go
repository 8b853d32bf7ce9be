package app

import (
	"cmp"
	"flag"

	"github.com/duramendb/duramen/internal/settings"
)

// Action is what the command line asks for; its value is the flag that does.
type Action string

// The actions. All but Run answer and end.
const (
	Run     Action = ""
	Help    Action = "help"
	Version Action = "version"
	Check   Action = "config.check"
	Print   Action = "config.print"
)

// Command is a parsed command line: what to do, with which settings.
type Command struct {
	Action Action
	Config Config
}

// layers holds a Config and the flags bound to it.
type layers struct {
	settings.Layers

	cfg        Config
	configFile string
}

func newLayers() *layers {
	l := &layers{}
	l.Settings = flag.NewFlagSet("settings", flag.ContinueOnError)
	l.Commands = flag.NewFlagSet("commands", flag.ContinueOnError)
	l.cfg.RegisterFlags(l.Settings)
	f := l.Commands
	f.StringVar(&l.configFile, settings.ConfigFileFlag, "", "YAML file with settings. Environment and flags go before it.")
	f.Bool(string(Check), false, "Check the settings and the files that they name, say what is wrong, and end.")
	f.Bool(string(Print), false, "Print the settings in force as a configuration file, and end.")
	f.Bool(string(Version), false, "Print the version, and end.")
	f.Bool("h", false, "Print this help, and end.")
	f.Bool(string(Help), false, "Print this help, and end.")
	return l
}

// Parse reads the settings: defaults, then the file, then the environment (as of os.Environ), then args (without the
// program's name), each going before the one before it. It returns all faults of the first layer that has any, or those
// of validation, each with the setting, the value and what would be right.
func Parse(args, environ []string) (*Command, error) {
	l := newLayers()
	// The flags and the environment say where the file is, and go before it: they are read twice.
	if err := l.ApplyArgs(args); err != nil {
		return nil, err
	}
	action := l.action()
	if action == Help || action == Version {
		return &Command{Action: action, Config: DefaultConfig()}, nil
	}
	file := cmp.Or(l.configFile, settings.EnvValue(environ, settings.ConfigFileFlag))
	l = newLayers()
	if err := l.ApplyFile(file); err != nil {
		return nil, err
	}
	if err := l.ApplyEnvironment(environ); err != nil {
		return nil, err
	}
	if err := l.ApplyArgs(args); err != nil {
		return nil, err
	}
	if err := l.cfg.Validate(); err != nil {
		return nil, err
	}
	return &Command{Action: action, Config: l.cfg}, nil
}

func (l *layers) action() Action {
	for _, a := range []Action{"h", Help, Version, Check, Print} {
		if l.Commands.Lookup(string(a)).Value.String() == "true" {
			if a == "h" {
				return Help
			}
			return a
		}
	}
	return Run
}
