#!/bin/sh
# The image's entry point. Flags and configuration files go to the server; anything else is a command.
case ${1-} in
    '' | -* | *.conf | *.toml) set -- redis-server "$@" ;;
    # A file that is no program is a configuration file with another name.
    */*) [ -x "$1" ] || [ ! -f "$1" ] || set -- redis-server "$@" ;;
esac
exec "$@"
