variable "name" {
  description = "Prefix of all resource names, unique within the AWS account."
  type        = string
  default     = "tidings"

  validation {
    condition     = can(regex("^[a-z]([a-z0-9-]{0,22}[a-z0-9])?$", var.name))
    error_message = "Use at most 24 lowercase letters, digits and inner hyphens."
  }
}

variable "regions" {
  description = "AWS regions. Each stores all swarms and can serve clients on its own."
  type        = set(string)

  validation {
    condition     = length(var.regions) > 0
    error_message = "At least one region is required."
  }
}

variable "zone_id" {
  description = "ID of the Route 53 hosted zone."
  type        = string
}

variable "domain" {
  description = "Host name that resolves to the nearest healthy region. Each region also gets REGION.DOMAIN."
  type        = string
}

variable "package" {
  description = "URL and SHA-256 of the Debian package. In public mode, changing it replaces the instances one by one."
  type        = object({ url = string, sha256 = string })

  validation {
    condition     = can(regex("^https?://[^'\\s]+$", var.package.url)) && can(regex("^[0-9a-f]{64}$", var.package.sha256))
    error_message = "Expected an HTTP or HTTPS URL and 64 hexadecimal digits."
  }
}

variable "nodes_per_region" {
  description = "Number of instances in each region. With two or more, a region survives the loss of one."
  type        = number
  default     = 2
}

variable "instance_type" {
  description = "EC2 instance type. Its architecture must match the package and the image."
  type        = string
  default     = "c6i.large"
}

variable "image_ids" {
  description = "AMI of Debian 12 or later, by region. The default is the latest Debian 13 image for amd64."
  type        = map(string)
  default     = {}
}

variable "key_name" {
  description = "EC2 key pair, which must exist in every region. Opens SSH to admin_cidrs. Session Manager needs neither."
  type        = string
  default     = null
}

variable "admin_cidrs" {
  description = "IPv4 networks that may reach the admin API and the probers: over HTTPS at DOMAIN:7070, or over plain HTTP at each instance."
  type        = set(string)
  default     = []
}

variable "settings" {
  description = "Node settings, such as { \"announce.interval\" = \"20m\" }. They appear in the user data."
  type        = map(string)
  default     = {}

  validation {
    condition     = alltrue([for key, value in var.settings : !strcontains("${key}${value}", "'")])
    error_message = "Settings cannot contain single quotes."
  }
}

variable "region_settings" {
  description = "Further settings for the nodes of some regions, such as those that can reach the site's database."
  type        = map(map(string))
  default     = {}

  validation {
    condition     = length(setsubtract(keys(var.region_settings), var.regions)) == 0
    error_message = "Each key must be one of the regions."
  }

  validation {
    condition = alltrue(flatten([
      for settings in var.region_settings : [for key, value in settings : key != "private.enabled" && !strcontains("${key}${value}", "'")]
    ]))
    error_message = "Settings cannot contain single quotes, and private.enabled belongs in `settings`."
  }
}

variable "secret_files" {
  description = "ARNs of Secrets Manager secrets, by file name in /etc/tidings/secrets. The file `environment` sets the node's variables."
  type        = map(string)
  default     = {}

  validation {
    condition     = alltrue([for file, arn in var.secret_files : can(regex("^\\w[\\w.-]*$", file)) && can(regex("^arn:[\\w-]+:secretsmanager:[\\w-]+:[^'\\s]+$", arn))])
    error_message = "Expected plain file names, and complete ARNs of secrets."
  }
}

variable "backups" {
  description = "When each instance writes a backup to S3, as a systemd calendar event in UTC, and for how long it is kept. The newest one is kept in any case."
  type        = object({ schedule = optional(string, "daily"), retention_days = optional(number, 30) })
  default     = {}
}
