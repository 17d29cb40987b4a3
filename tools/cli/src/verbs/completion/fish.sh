complete -c PROGRAM -a '(PROGRAM __complete -- (commandline -opc)[2..] (commandline -ct) 2>/dev/null)'
