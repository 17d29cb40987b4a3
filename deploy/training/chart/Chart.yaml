apiVersion: v2
name: shop
description: The application that the training installs. It uses the kinds that most charts do.
version: 1.0.0
