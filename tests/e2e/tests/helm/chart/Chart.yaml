apiVersion: v2
name: greeter
description: A web server with a hook before each change and a test, for ../main.rs
version: 0.1.0
